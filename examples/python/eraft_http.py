"""A client for eraft's HTTP API that needs only the standard library.

Keys are strings or bytes, and values are bytes. Failed requests are retried, and each write takes effect at most once.
A client holds one connection, so each thread needs its own client.
"""

import hashlib
import http.client
import json
import uuid
from urllib.parse import quote

from eraft_retry import NotExecuted, Unknown, retry

# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15


class Client:
    def __init__(self, address, retry_seconds=60):
        """`address` is the HOST:PORT of any node, or of a load balancer."""
        self.connection = http.client.HTTPConnection(address, timeout=ATTEMPT_SECONDS)
        self.retry_seconds = retry_seconds

    def get(self, key):
        """Returns the value, or None if the key does not exist."""
        status, body = self._request("GET", f"/v1/kv/{quote(key, safe='')}")
        return None if status == 404 else body

    def wait(self, key, known, seconds):
        """Returns the value as soon as it differs from `known`, or `known` after `seconds`. None is a missing key."""
        headers = {} if known is None else {"If-None-Match": _etag(known)}
        path = f"/v1/kv/{quote(key, safe='')}?wait={round(seconds * 1000)}ms"
        status, body = self._request("GET", path, None, headers, seconds)
        return {200: body, 304: known, 404: None}[status]

    def put(self, key, value):
        self._write("PUT", "kv", key, value)

    def append(self, key, value):
        self._write("POST", "append", key, value)

    def delete(self, key):
        """Returns whether the key existed."""
        return self._write("DELETE", "kv", key, None) != 404

    def compare_and_set(self, key, expected, value):
        """Sets the key if its value is `expected`, where None is a missing key. Returns whether it did."""
        condition = {"If-None-Match": "*"} if expected is None else {"If-Match": _etag(expected)}
        return self._write("PUT", "kv", key, value, condition) != 412

    def _write(self, method, route, key, value, condition=()):
        headers = {"Idempotency-Key": str(uuid.uuid4()), **dict(condition)}
        return self._request(method, f"/v1/{route}/{quote(key, safe='')}", value, headers)[0]

    def _request(self, method, path, body=None, headers=(), wait=0):
        return retry(lambda: self.attempt(method, path, body, dict(headers), wait), self.retry_seconds + wait)

    def attempt(self, method, path, body, headers, wait):
        """Sends a request once. Returns the status and the body of a definite result."""
        try:
            self.connection.request(method, path, body, headers)
            self.connection.sock.settimeout(ATTEMPT_SECONDS + wait)
            response = self.connection.getresponse()
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Unknown(repr(error)) from error
        if response.status in (200, 204, 304):
            return response.status, body
        # A proxy sends the same statuses as eraft, so only eraft's error code proves anything.
        problem = json.loads(body) if response.headers.get_content_type() == "application/problem+json" else {}
        code = problem.get("code")
        if code in (None, "outcome_unknown"):
            raise Unknown(f"HTTP {response.status}: {problem.get('detail', 'no eraft error code')}")
        if code in ("key_not_found", "condition_failed"):
            return response.status, body
        raise NotExecuted(code, problem.get("detail"), temporary=response.status in (429, 503))


def _etag(value):
    return f'"{hashlib.sha256(value).hexdigest()}"'
