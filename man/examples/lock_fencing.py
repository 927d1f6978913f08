"""A database that refuses a former holder: python lock_fencing.py /run/raftd/1.sock."""

import sqlite3
import sys

from raftwire import Client

database = sqlite3.connect(":memory:")
database.execute("CREATE TABLE report (text, token)")
database.execute("INSERT INTO report VALUES ('', 0)")


def write(text: str, token: int) -> bool:
    """Compare and write in one statement, so that nothing can come between them."""
    statement = "UPDATE report SET text = ?, token = ? WHERE token <= ?"
    with database:
        return database.execute(statement, (text, token, token)).rowcount == 1


with Client(*sys.argv[1:]) as client:
    with client.lock("report") as first:
        old_token = first.token
        print(write("first", first.token))
    with client.lock("report") as second:
        print(write("second", second.token))
        # A write of the first holder that was delayed until now:
        print(write("late", old_token))
