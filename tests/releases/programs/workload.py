"""Writes, watches and holds a lock until its standard input ends; then prints what it saw.

python workload.py NAME SOCKET...
"""

import json
import sys
import threading
import time

import raftwire


class Workload:
    def __init__(self, name, sockets):
        self.name, self.sockets = name, sockets
        self.stopping = threading.Event()
        self.acknowledged, self.seen, self.errors = {}, [], []

    def client(self):
        return raftwire.Client(*self.sockets, timeout=60)

    def write(self, writer):
        with self.client() as client:
            for number in range(sys.maxsize):
                key = f"{self.name}/{writer}/{number}"
                self.acknowledged[key] = client.kv.put(key, key, idempotency_key=key).revision
                if self.stopping.wait(0.02):
                    return

    def watch(self, start):
        with self.client() as client:
            for event in client.kv.watch(f"{self.name}/", prefix=True, start_revision=start):
                if event.kv.key.endswith(b"/end"):
                    return
                self.seen.append([event.kv.key.decode(), event.kv.mod_revision])

    def thread(self, job, *arguments):
        def run():
            try:
                job(*arguments)
            except Exception as error:
                self.errors.append(f"{job.__name__}: {error!r}")

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    def run(self):
        with self.client() as client, client.lock(f"lock-{self.name}", ttl=20) as lock:
            watcher = self.thread(self.watch, client.kv.put(self.name, "start").revision)
            writers = [self.thread(self.write, writer) for writer in range(2)]
            print(lock.token, flush=True)
            for _ in sys.stdin:  # Each line asks for twenty more writes.
                goal = len(self.acknowledged) + 20
                while len(self.acknowledged) < goal and not self.errors:
                    time.sleep(0.02)
                print(json.dumps(self.errors), flush=True)
            self.stopping.set()
            for writer in writers:
                writer.join()
            client.kv.put(f"{self.name}/end", "", idempotency_key=f"{self.name}/end")
            watcher.join(60)
        print(json.dumps([self.acknowledged, self.seen, self.errors]))


if __name__ == "__main__":
    Workload(sys.argv[1], sys.argv[2:]).run()
