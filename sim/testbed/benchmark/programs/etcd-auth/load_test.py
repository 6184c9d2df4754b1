"""An administrator adds tenants, each with a key and a role. A request may fail, but all members must end with the same keys."""
import json
import random
import sys
import time
from base64 import b64encode
from contextlib import suppress
from http.client import HTTPException
from urllib.request import Request, urlopen

MEMBERS = ["etcd1", "etcd2", "etcd3"]


def call(member, token, path, **body):
    request = Request(f"http://{member}:2379/v3/{path}", json.dumps(body).encode(), {"Authorization": token} if token else {})
    with urlopen(request, timeout=2) as response:
        return json.load(response)


def login(member):
    return member, call(member, None, "auth/authenticate", name="root", password="test")["token"]


def setup():
    call("etcd1", None, "auth/user/add", name="root", password="test", options={"no_password": False})
    call("etcd1", None, "auth/role/add", name="root")
    call("etcd1", None, "auth/user/grant", user="root", role="root")
    call("etcd1", None, "auth/enable")


def add():
    tenant = f"tenant-{random.getrandbits(32)}"
    key = b64encode(tenant.encode()).decode()
    with suppress(OSError, HTTPException):
        session = login(random.choice(MEMBERS))
        call(*session, "kv/put", key=key, value=key)
        call(*session, "auth/role/add", name=tenant)
        call(*session, "auth/role/grant", name=tenant, perm={"permType": "READWRITE", "key": key})
        print("added", tenant)


def check():
    deadline = time.monotonic() + 15
    while time.monotonic() < deadline:
        try:
            # The range from a zero byte to a zero byte is the whole key space.
            keys = [call(*login(member), "kv/range", key="AA==", range_end="AA==").get("kvs", []) for member in MEMBERS]
            if keys[0] == keys[1] == keys[2]:
                return
            failure = f"members differ: {[len(each) for each in keys]} keys"
        except (OSError, HTTPException) as error:
            failure = f"cannot read all members: {error}"
        time.sleep(1)
    sys.exit(failure)


{"setup": setup, "add": add, "check": check}[sys.argv[1]]()
