"""A shared dict and a singleton job: NODE_ID=1 gunicorn -w 4 -b 127.0.0.1:8001 flask_app:app."""

import logging
import os
import threading

from flask import Flask, Response, abort, jsonify, request

import raftd

ID = int(os.environ["NODE_ID"])
PEERS = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}

settings = raftd.ReplicatedDict[str]()
node = raftd.SharedNode(
    ID, PEERS, data_dir=f"data-{ID}", objects={"settings": settings}, call_timeout=20
)


def report() -> None:
    """Run in one worker of one member at a time."""
    for term in node.leadership():
        try:
            with term:
                while not term.ended.wait(1):
                    count = len(settings)
                    print(f"term {term:d} process {os.getpid()}: {count} settings", flush=True)
        except Exception:
            logging.exception("the report has failed, and moves to another member")


# Every worker does this; one of them runs the node, until it exits.
node.start()
threading.Thread(target=report, daemon=True).start()

app = Flask(__name__)


@app.put("/settings/<key>")
def put(key: str) -> Response:
    """Answer once a majority has the value on disk."""
    settings[key] = request.get_json()
    return jsonify("stored")


@app.get("/settings/<key>")
def get(key: str) -> Response:
    """Answer with the newest value, whichever member has stored it."""
    value = settings.get(key)
    return abort(404) if value is None else jsonify(value)


@app.errorhandler(raftd.AdminError)
def unavailable(error: raftd.AdminError) -> tuple[dict[str, str], int]:
    """Tell the client whether a write may still happen."""
    return {"error": str(error), "outcome": error.outcome}, 503
