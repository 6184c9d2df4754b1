"""Workers take turns under a lock. A request may fail and a lease may expire, but a lock must exist at the revision that granted it."""
import json
import random
import threading
import time
from base64 import b64encode
from contextlib import suppress
from http.client import HTTPException
from urllib.request import urlopen

NAME, TTL = b64encode(b"job").decode(), 2


def call(path, timeout=1, **body):
    with urlopen(f"http://etcd{random.randint(1, 3)}:2379/v3/{path}", json.dumps(body).encode(), timeout) as response:
        return json.load(response)


def renew(lease, done):
    while not done.wait(TTL / 3):
        with suppress(OSError, HTTPException, ValueError):
            call("lease/keepalive", ID=lease)


while True:
    done = threading.Event()
    with suppress(OSError, HTTPException):
        lease = call("lease/grant", TTL=TTL)["ID"]
        threading.Thread(target=renew, args=(lease, done), daemon=True).start()
        lock = call("lock/lock", timeout=10, name=NAME, lease=lease)
        revision = lock["header"]["revision"]
        assert call("kv/range", key=lock["key"], revision=revision).get("kvs"), f"granted lock does not exist at revision {revision}"
        time.sleep(random.random())  # the job
        call("lease/revoke", ID=lease)
        print("finished a job")
    done.set()
    time.sleep(0.1)
