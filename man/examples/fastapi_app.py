"""A shared dict and a singleton job: NODE_ID=1 uvicorn --workers 4 --port 8001 fastapi_app:app."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import Body, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

import raftd

ID = int(os.environ["NODE_ID"])
PEERS = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}

settings = raftd.ReplicatedDict[str]()
node = raftd.SharedNode(ID, PEERS, data_dir=f"data-{ID}", objects={"settings": settings})


async def report() -> None:
    """Run in one worker of one member at a time."""
    async for term in node.leadership():
        try:
            async with term:  # cancelled when the term ends
                while True:
                    count = await settings.size.aio()
                    print(f"term {term:d} process {os.getpid()}: {count} settings", flush=True)
                    await asyncio.sleep(1)
        except Exception:
            logging.exception("the report has failed, and moves to another member")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Every worker does this; one of them runs the node."""
    async with node:
        job = asyncio.create_task(report())
        yield
        job.cancel()


app = FastAPI(lifespan=lifespan)


@app.put("/settings/{key}")
async def put(key: str, value: str = Body()) -> str:
    """Answer once a majority has the value on disk."""
    await settings.set.aio(key, value)
    return "stored"


@app.get("/settings/{key}")
async def get(key: str) -> str:
    """Answer with the newest value, whichever member has stored it."""
    value = await settings.get.aio(key)
    if value is None:
        raise HTTPException(404)
    return value


@app.exception_handler(raftd.AdminError)
async def unavailable(request: Request, error: raftd.AdminError) -> JSONResponse:
    """Tell the client whether a write may still happen."""
    return JSONResponse({"error": str(error), "outcome": error.outcome}, 503)
