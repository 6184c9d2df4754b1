"""Three voters and two non-voting members update a dictionary. An operation may fail, but no thread may die of an exception."""
import os
import random
import sys
import threading
import time
from contextlib import suppress

from pysyncobj import SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplDict

VOTERS = ["node1", "node2", "node3"]


def fail(error):
    threading.__excepthook__(error)
    os._exit(1)


threading.excepthook = fail
host, address = sys.argv[1:]
peers = [f"{name}:4321" for name in VOTERS if name != host]
status = ReplDict()
settings = SyncObjConf(bindAddress=f"{address}:4321", connectionRetryTime=1)
node = SyncObj(f"{host}:4321" if host in VOTERS else None, peers, settings, consumers=[status])
while True:
    with suppress(SyncObjException):
        status.set(host, time.time(), sync=True, timeout=1)
        print(len(status), "members have reported")
    time.sleep(random.random())
