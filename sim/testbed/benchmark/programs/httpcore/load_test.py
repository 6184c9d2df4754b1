"""Threads share a bounded connection pool. A request may fail or time out, but one that succeeds must be complete."""
from concurrent.futures import ThreadPoolExecutor

import httpcore

TIMEOUTS = dict.fromkeys(["connect", "read", "write", "pool"], 1.0)


def fetch(_: int) -> bool:
    try:
        response = pool.request("GET", "http://server:8000/file", extensions={"timeout": TIMEOUTS})
    except (httpcore.TimeoutException, httpcore.NetworkError, httpcore.RemoteProtocolError):
        return False
    assert response.status != 200 or len(response.content) == 1000
    return True


with httpcore.ConnectionPool(max_connections=2) as pool, ThreadPoolExecutor(4) as threads:
    print(sum(threads.map(fetch, range(12))), "responses")
