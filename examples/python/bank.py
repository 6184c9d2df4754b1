"""Moves money between accounts, and checks that the total never changes and that each transfer happens exactly once.

    pip install ../../clients/python
    sleep 10 | python3 bank.py http 127.0.0.1:5001 127.0.0.1:5004

Each attempt goes to a random one of the addresses. One HTTP and one gRPC program can run at the same time. The program prints
"running" once the accounts exist. At the end of its input, it prints its counters as JSON and exits.
"""

import argparse
import importlib
import json
import random
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from eraft import Compare, NotExecuted, Op, Unknown

ACCOUNTS = [f"account/{number}" for number in range(16)]
OPENING_BALANCE = 100
TELLERS = 3

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("protocol", choices=["http", "grpc"])
parser.add_argument("addresses", nargs="+")
args = parser.parse_args()
Client = importlib.import_module("eraft_grpc" if args.protocol == "grpc" else "eraft").Client
stop = threading.Event()


class Worker(Client):  # type: ignore[misc, valid-type]
    def __init__(self) -> None:
        super().__init__(args.addresses[0])
        self.clients = [Client(address) for address in args.addresses]
        self.counters: Counter[str] = Counter()

    def attempt(self, *request: Any) -> Any:
        try:
            return random.choice(self.clients).attempt(*request)
        except (NotExecuted, Unknown) as error:
            self.counters[getattr(error, "code", "unknown")] += 1
            raise

    def transfer(self, receipts: str) -> None:
        """Each transfer also appends one byte to the key `receipts`."""
        self.put(receipts, b"")
        while not stop.wait(0.01):
            source, target = random.sample(ACCOUNTS, 2)
            debit, credit = self.get_item(source), self.get_item(target)
            amount = random.randint(0, int(debit.value))
            result = self.transact(
                [Compare(source, version=debit.version), Compare(target, version=credit.version)],
                [
                    Op("put", source, b"%d" % (int(debit.value) - amount)),
                    Op("put", target, b"%d" % (int(credit.value) + amount)),
                    Op("append", receipts, b"."),
                ],
            )
            self.counters["transfers" if result.succeeded else "conflicts"] += 1
        executed = len(self.get(receipts))
        assert executed == self.counters["transfers"], f"{executed} transfers were executed: {self.counters}"

    def audit(self) -> None:
        is_last = False
        while not is_last:
            is_last = stop.wait(0.2)
            balances = [int(item.value) for item in self.transact(then=[Op("get", key) for key in ACCOUNTS]).results]
            assert sum(balances) == OPENING_BALANCE * len(ACCOUNTS), f"the total has changed: {balances}"
            self.counters["audits"] += 1


auditor, *tellers = [Worker() for _ in range(TELLERS + 1)]
auditor.transact([Compare(ACCOUNTS[0], exists=False)], [Op("put", key, b"%d" % OPENING_BALANCE) for key in ACCOUNTS])
print("running", flush=True)
with ThreadPoolExecutor(TELLERS + 1) as pool:
    running = [pool.submit(teller.transfer, f"receipts/{args.protocol}-{n}") for n, teller in enumerate(tellers)]
    running.append(pool.submit(auditor.audit))
    try:
        sys.stdin.read()
    finally:
        stop.set()
    for future in running:
        future.result()
print(json.dumps(sum((teller.counters for teller in tellers), auditor.counters)))
