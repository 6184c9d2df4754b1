"""A service uses two cache servers and treats their errors as misses. A lookup may miss, but must not raise or return a wrong value."""
import random
import time

from pymemcache.client.hash import HashClient

cache = HashClient([("server1", 11211), ("server2", 11211)], connect_timeout=0.5, timeout=0.5, retry_timeout=0.5, ignore_exc=True)
while True:
    key = f"page-{random.randrange(20)}"
    if value := cache.get(key):
        assert value == key.encode(), f"wrong value: {value} for {key}"
        print("hit", key)
    else:
        cache.set(key, key)
    time.sleep(0.1)
