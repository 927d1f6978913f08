"""A class changes in a running cluster, and the change is rolled back: python change_a_class.py."""

import dataclasses
import multiprocessing
import tempfile
from collections.abc import Callable
from typing import Any

import raftd

PEERS = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


def job_class(release: int) -> Any:
    """Declare the class as a release of the program has it."""
    if release == 1:

        @raftd.storable
        @dataclasses.dataclass(frozen=True)
        class Job:  # pyright: ignore[reportRedeclaration]
            name: str
            retries: int = 3

    else:

        @raftd.storable(renamed={"attempts": "retries"})
        @dataclasses.dataclass(frozen=True)
        class Job:  # type: ignore[no-redef]
            name: str
            attempts: int = 5
            owner: str = ""

    return Job


def member(id: int, release: int, folder: str, pipe: Any) -> None:
    """Run a member, and carry out the steps that arrive through the pipe."""
    job = job_class(release)

    class Jobs(raftd.ReplicatedDict[Any]):
        @raftd.replicated
        def submit(self, key: str) -> None:
            self[key] = job(key)

        @raftd.replicated
        def shout(self, key: str) -> None:
            self[key] = dataclasses.replace(self[key], name=key.upper())

    jobs = Jobs()

    def show(key: str) -> object:
        found: Any = jobs.get.blocking(key)
        return dataclasses.asdict(found)

    steps: dict[str, Callable[[str], object]] = {
        "submit": jobs.submit,
        "shout": jobs.shout,
        "assign": lambda key: jobs.set(key, job(key, owner="ada")),
        "show": show,
    }
    with raftd.BlockingNode(id, PEERS, data_dir=f"{folder}/{id}", objects={"jobs": jobs}) as node:
        for step, key in iter(pipe.recv, None):
            node.ready()
            pipe.send(steps[step](key))


def main(folder: str) -> None:
    """Upgrade the members one after the other, and go back."""
    running: dict[int, tuple[multiprocessing.Process, Any]] = {}

    def stop(id: int) -> None:
        process, pipe = running.pop(id)
        pipe.send(None)
        process.join()

    def do(id: int, step: str, key: str) -> object:
        running[id][1].send((step, key))
        return running[id][1].recv()

    def deploy(release: int, *ids: int) -> None:
        for id in ids:
            if is_restart := id in running:
                stop(id)
            pipe, other = multiprocessing.Pipe()
            process = multiprocessing.Process(target=member, args=(id, release, folder, other))
            process.start()
            running[id] = process, pipe
            if is_restart:
                do(id, "show", "a")

    deploy(1, 1, 2, 3)
    do(1, "submit", "a")
    deploy(2, 1)
    do(1, "submit", "b")
    print("one member is new:", do(1, "show", "b"), do(2, "show", "b"))

    deploy(2, 2, 3)
    do(3, "submit", "c")
    do(3, "assign", "d")
    print("all are new:", do(3, "show", "a"), do(3, "show", "c"))

    deploy(1, 1, 2, 3)
    do(1, "shout", "d")
    print("rolled back:", do(1, "show", "d"))
    deploy(2, 1)
    print("new again:", do(1, "show", "d"))
    for id in PEERS:
        stop(id)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(temporary)
