"""Data of release 0.1a: data directories, backups, and entries that are still in the log.

Members are stopped at different positions and convert their data independently, so conversion has
to commute with applying: a member that converts at entry 90 and then applies entries 91 to 100 must
hold exactly what a member holds that converts at entry 100.

1. ``directory`` copies the database. State, history and idempotency keys get the current format
   (``convert``). Each entry of the log is marked as old, and keeps its mark when it is replicated.
2. The converted state is called *inherited*. It has extra records, the *ledger*, with data that
   only the old rules need, such as the time of each change. Snapshots include the ledger.
3. ``replay`` applies marked entries by the old rules, with the old results. So the rolling digest
   continues as if release 0.1a had applied them.
4. The first entry of the first leader after the upgrade ends this phase, at the same index on
   every member: the ledger is removed, and the current rules apply from there on.

layout.py     the storage formats of 0.1a
messages.py   its commands and results of ``kv``
history.py    the history of an inherited state
sessions.py   its idempotency keys
state.py      an inherited state as a whole
kv.py         the old commands of ``kv``
convert.py    converting old records to an inherited state
replay.py     applying marked entries
directory.py  migrating a data directory, and reading one that is not migrated
switch.py     putting the converted database in place of the old one
backup.py     restoring a backup

These files reproduce released behaviour. Changing it would make members diverge.
"""
