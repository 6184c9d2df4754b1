"""Three members take turns under a replicated lock. An operation may fail, but no thread may die of an exception."""
import os
import random
import sys
import threading
import time
from contextlib import suppress

from pysyncobj import SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplLockManager


def fail(error):
    threading.__excepthook__(error)
    os._exit(1)


threading.excepthook = fail
host, address = sys.argv[1:]
peers = [f"{name}:4321" for name in ("node1", "node2", "node3") if name != host]
locks = ReplLockManager(autoUnlockTime=2)
node = SyncObj(f"{host}:4321", peers, SyncObjConf(bindAddress=f"{address}:4321", connectionRetryTime=1), consumers=[locks])
while not node.isReady():
    time.sleep(0.1)
while True:
    with suppress(SyncObjException):
        if locks.tryAcquire("job", sync=True, timeout=1):
            time.sleep(random.random())  # the job
            locks.release("job", sync=True, timeout=1)
            print("finished a job")
    time.sleep(random.random())
