"""Runs concurrent clients against a cluster, and appends their operations to a history for `eraft-check`.

    pip install ../../clients/python
    echo '{"format":"eraft-history","version":1,"model":"kv"}' > history.jsonl
    sleep 10 | python3 workload.py http 127.0.0.1:5001 history.jsonl
    eraft-check history.jsonl

The keys log-0 to log-3 and register-0 to register-3 must not exist yet. One HTTP and one gRPC workload can share a history.

The clients discard some replies, so they retry writes that were executed. One client also delays such a retry: it prints
"holding" and waits for a line on standard input, so that the caller can kill a leader or move a shard in between. At the end of
the input, the program prints its counters as JSON and exits.
"""

import argparse
import importlib
import itertools
import json
import os
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from eraft import NotExecuted, Unknown

THREADS = 4
KEYS = 4
DROP_PROBABILITY = 0.15
PAUSE_SECONDS = 0.02

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("protocol", choices=["http", "grpc"])
parser.add_argument("address")
parser.add_argument("history")
args = parser.parse_args()

# Each event is a single write in append mode, so the line order is the time order, also between processes.
history = os.open(args.history, os.O_WRONLY | os.O_APPEND)
stop = threading.Event()


class Worker(importlib.import_module("eraft_grpc" if args.protocol == "grpc" else "eraft").Client):
    """A client that records its operations and loses some replies."""

    def __init__(self, number):
        super().__init__(args.address)
        self.process = number + (100 if args.protocol == "grpc" else 0)
        self.tokens = (f"{args.protocol}-{number}-{serial};" for serial in itertools.count())
        self.counters = Counter()
        self.operation = None
        self.hold_next_reply = False

    def attempt(self, *request):
        try:
            reply = super().attempt(*request)
        except (NotExecuted, Unknown):
            self.counters["failed_attempts"] += 1
            raise
        if self.hold_next_reply:
            self.hold_next_reply = False
            print("holding", flush=True)
            if not sys.stdin.readline():
                stop.set()
        elif random.random() >= DROP_PROBABILITY:
            return reply
        self.counters[f"dropped_{self.operation}"] += 1
        raise Unknown("the reply was dropped")

    def record(self, kind, **fields):
        event = {"process": self.process, "type": kind, "time": time.monotonic_ns(), **fields}
        os.write(history, (json.dumps(event) + "\n").encode())

    def execute(self, operation, key, **arguments):
        """Runs one operation, including its retries. Returns the fields of its result."""
        self.operation = operation
        self.record("invoke", f=operation, key=key, **arguments)
        method = self.compare_and_set if operation == "cas" else getattr(self, operation)
        try:
            returned = method(key, **{name: text and text.encode() for name, text in arguments.items()})
        except (NotExecuted, Unknown) as error:
            self.record("info" if isinstance(error, Unknown) else "fail", error=str(error))
            self.counters["abandoned"] += 1
            return {}
        result = {}
        if operation == "get":
            result["value"] = None if returned is None else returned.decode()
        elif operation == "cas":
            result["swapped"] = returned
            self.counters["swapped" if returned else "not_swapped"] += 1
        elif operation == "delete":
            result["deleted"] = returned
        self.record("ok", f=operation, key=key, **arguments | result)
        return result

    def run(self):
        while not stop.wait(PAUSE_SECONDS):
            log, register = f"log-{random.randrange(KEYS)}", f"register-{random.randrange(KEYS)}"
            choice = random.random()
            if choice < 0.4:
                self.execute("append", log, value=next(self.tokens))
            elif choice < 0.55:
                self.execute("get", log)
            elif choice < 0.7:
                self.execute("put", register, value=next(self.tokens))
            elif choice < 0.75:
                self.execute("delete", register)
            else:
                # Half of the conditions are stale, unless the key is missing.
                seen = self.execute("get", register).get("value")
                self.execute("cas", register, expected=random.choice([seen, None]), value=next(self.tokens))


holder, *workers = [Worker(number) for number in range(THREADS + 1)]
with ThreadPoolExecutor(THREADS) as pool:
    running = [pool.submit(worker.run) for worker in workers]
    try:
        while not stop.is_set():
            holder.hold_next_reply = True
            holder.execute("append", "log-0", value=next(holder.tokens))
            if holder.hold_next_reply:
                sys.exit(f"{args.address} did not execute a write; see the errors in {args.history}")
    finally:
        stop.set()
    for future in running:
        future.result()
print(json.dumps(sum((worker.counters for worker in workers), holder.counters)))
