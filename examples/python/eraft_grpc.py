"""A client for eraft's typed gRPC API. Generate its stubs first, in the root of the repository:

    pip install grpcio grpcio-tools
    python3 -m grpc_tools.protoc -I proto --python_out=examples/python --grpc_python_out=examples/python api.proto

Keys are strings or bytes, and values are bytes. Failed calls are retried, and each write takes effect at most once.
"""

import hashlib
import uuid

import api_pb2 as api
import api_pb2_grpc
import grpc
from eraft_retry import NotExecuted, Unknown, retry

# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15
TEMPORARY = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED)


class Client:
    def __init__(self, address, retry_seconds=60):
        """`address` is the HOST:PORT of any node, or of a load balancer."""
        self.stub = api_pb2_grpc.KeyValueStub(grpc.insecure_channel(address))
        self.retry_seconds = retry_seconds

    def get(self, key):
        """Returns the value, or None if the key does not exist."""
        response = self._call("Get", api.GetRequest(key=_bytes(key)))
        return response.value if response.found else None

    def put(self, key, value):
        self._write("Put", api.PutRequest(key=_bytes(key), value=value))

    def append(self, key, value):
        self._write("Append", api.AppendRequest(key=_bytes(key), value=value))

    def delete(self, key):
        """Returns whether the key existed."""
        return self._write("Delete", api.DeleteRequest(key=_bytes(key))).deleted

    def compare_and_set(self, key, expected, value):
        """Sets the key if its value is `expected`, where None is a missing key. Returns whether it did."""
        if expected is None:
            condition = api.Condition(exists=False)
        else:
            condition = api.Condition(etag=hashlib.sha256(expected).hexdigest())
        return self._write("Put", api.PutRequest(key=_bytes(key), value=value, condition=condition)) is not None

    def _write(self, method, request):
        request.idempotency_key = str(uuid.uuid4())
        return self._call(method, request)

    def _call(self, method, request):
        return retry(lambda: self.attempt(method, request), self.retry_seconds)

    def attempt(self, method, request):
        """Sends a request once. Returns the response, or None if the request's condition did not hold."""
        try:
            return getattr(self.stub, method)(request, timeout=ATTEMPT_SECONDS)
        except grpc.RpcError as error:
            # Proxies and the gRPC library return the same statuses as eraft, so only eraft's error code proves anything.
            code = dict(error.trailing_metadata() or ()).get("eraft-code")
            if code in (None, "outcome_unknown"):
                raise Unknown(f"{error.code().name}: {error.details()}") from error
            if code == "condition_failed":
                return None
            raise NotExecuted(code, error.details(), temporary=error.code() in TEMPORARY) from error


def _bytes(key):
    return key.encode() if isinstance(key, str) else key
