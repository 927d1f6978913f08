"""The program that every host runs. Variables choose its way to the cluster."""

import json
import os
import signal

import raftd
import raftwire

WAY, START, ID = os.environ["WAY"], os.environ["START"], int(os.environ["NODE_ID"])
CLUSTER = json.loads(os.environ["CLUSTER"])

seen = raftd.ReplicatedSet()
if WAY == "Client":
    node = raftwire.Client(*CLUSTER.values(), timeout=20)
    node.holder("work")  # The workers inherit its connection.
else:
    kind = raftd.Node if (WAY, START) == ("Node", "lifespan") else None
    kind = kind or {"SharedNode": raftd.SharedNode, "Node": raftd.BlockingNode}[WAY]
    peers = {int(id): address for id, address in CLUSTER.items()}
    node = kind(ID, peers, data_dir=f"data-{ID}", objects={"seen": seen})
    if START == "import":
        node.start()
    elif START == "postfork":
        import uwsgi

        uwsgi.post_fork_hook = node.start  # As @uwsgidecorators.postfork does.


def work(key):
    """Store a key under a lock, and answer with all keys; "die" kills the holder's process."""
    try:
        with node.lock("work", ttl=5, timeout=60) as lock:
            if key == "die":
                os.kill(os.getpid(), signal.SIGKILL)
            node.kv.put(f"keys/{key}", "", fence=lock)
        keys = [pair.key.decode().removeprefix("keys/") for pair in node.kv.range("keys/")]
        if WAY != "Client":
            seen.add.blocking(key)
        return {"keys": keys}
    except (raftd.AdminError, raftwire.LockLost) as error:
        return failed(error)


async def work_async(key):
    try:
        async with client.lock("work", ttl=5, timeout=60) as lock:
            if key == "die":
                os.kill(os.getpid(), signal.SIGKILL)
            await client.kv.put(f"keys/{key}", "", fence=lock)
        keys = [pair.key.decode().removeprefix("keys/") async for pair in client.kv.range("keys/")]
        if WAY != "Client":
            await seen.add.aio(key)
        return {"keys": keys}
    except (raftd.AdminError, raftwire.LockLost) as error:
        return failed(error)


def failed(error):
    return {"error": f"{error}; {getattr(error, 'hint', '')}"}


def application(environ, respond):
    body = json.dumps(work(environ["PATH_INFO"][1:])).encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        await lifespan(receive, send)
        return
    body = json.dumps(await work_async(scope["path"][1:])).encode()
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body})


async def lifespan(receive, send):
    global client
    await receive()
    if WAY == "Client":
        context = client = raftwire.AsyncClient.like(node)
    else:
        context = node
        client = node.client if WAY == "Node" else raftwire.AsyncClient.like(node.client)
    async with context:
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})


if "CELERY_CONFIG_MODULE" in os.environ:
    from celery import Celery

    app = Celery()
    app.task(name="work")(work)
