"""The application of the cases in `run`, in Python. driver/main.go is the same in Go.

Usage: driver.py ROLE. The addresses are in NODES, and the files are in the current directory.
"""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from eraft import Client, NotExecuted, Op, Unknown

NODES = os.environ["NODES"]
ROUNDS = 12


def note(file: str, text: str) -> None:
    with open(file, "a") as out:
        out.write(text + "\n")


def until_done(call: Callable[[], Any]) -> None:
    while True:
        time.sleep(0.05)
        try:
            call()
            return
        except Unknown as error:
            print(error)
            call = error.retry
        except NotExecuted as error:
            if not error.temporary:
                raise


def write() -> None:
    # Without retries inside the client, each failed attempt reaches the application.
    db = Client(NODES, retry_seconds=os.urandom(1)[0] % 2 * 60, history="history.jsonl")
    for _ in range(ROUNDS):
        token = os.urandom(4).hex().encode() + b";"
        calls: list[Callable[[], Any]] = [
            partial(db.append, "app/log", token),
            partial(db.update, "app/count", lambda old: b"%d" % (int(old or 0) + 1)),
            partial(db.transact, then=[Op("append", "app/left", token), Op("append", "app/right", token)]),
            partial(db.get, "app/log"),
        ]
        for call in calls:
            until_done(call)
        note("acknowledged.txt", token.decode())


def read() -> None:
    db = Client(NODES, history="history.jsonl")
    for name in ("log", "count", "left", "right"):
        note("final.txt", f"app/{name}={(db.get(f'app/{name}') or b'').decode()}")


def watch() -> None:
    db = Client(NODES)

    def mirror() -> None:
        for values in db.mirror("app/"):
            note("mirror.txt", " ".join(f"{key.decode()}={value.decode()}" for key, value in values.items()))

    threading.Thread(target=mirror).start()
    for events, _cursor in db.watch_prefix("app/"):
        note("events.txt", "".join(f"{event.key.decode()}={(event.value or b'').decode()}\n" for event in events))


def hold() -> None:
    db = Client(NODES)

    def report(token: int, what: str) -> None:
        line = f"{token} {what} {time.time()}\n".encode()
        threading.Thread(target=until_done, args=[partial(db.append, "holders", line)]).start()

    while True:
        with db.lock("leader", ttl=10) as lock:
            report(lock.token, "acquired")
            note("held.txt", "")
            lock.lost.wait()
            report(lock.token, "lost")


{"write": write, "read": read, "watch": watch, "hold": hold}[sys.argv[1]]()
