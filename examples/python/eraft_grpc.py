"""A client for eraft's typed gRPC API. Generate its stubs first, in the root of the repository:

    pip install ./clients/python grpcio grpcio-tools
    python3 -m grpc_tools.protoc -I proto --python_out=examples/python --grpc_python_out=examples/python api.proto

Keys are strings or bytes, and values are bytes. Failed calls are retried, and each write takes effect at most once.
"""

import hashlib
import uuid
from collections.abc import Iterable
from typing import Any

import api_pb2 as api
import api_pb2_grpc
import grpc
from eraft import Compare, Item, NotExecuted, Op, Result, Unknown
from eraft.retry import Moment, retry

Key = str | bytes

# Longer than a node's own request timeout, so that the node can report the outcome.
ATTEMPT_SECONDS = 15
TEMPORARY = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED)


class Client:
    def __init__(self, address: str, retry_seconds: float = 60) -> None:
        """`address` is the HOST:PORT of any node or of a load balancer, or a list such as "ipv4:10.0.0.1:5001,10.0.0.2:5001"."""
        channel = grpc.insecure_channel(address)
        self.stub = api_pb2_grpc.KeyValueStub(channel)
        self.coordination = api_pb2_grpc.CoordinationStub(channel)
        self.retry_seconds = retry_seconds

    def get(self, key: Key) -> bytes | None:
        """Returns the value, or None if the key does not exist."""
        response = self._call("Get", api.GetRequest(key=_bytes(key)))
        return response.value if response.found else None

    def get_item(self, key: Key) -> Item | None:
        """Like `get`, but also returns the key's version."""
        return _item(self._call("GetEntry", api.GetEntryRequest(key=_bytes(key))).entry)

    def put(self, key: Key, value: bytes) -> None:
        self._write("Put", api.PutRequest(key=_bytes(key), value=value))

    def append(self, key: Key, value: bytes) -> None:
        self._write("Append", api.AppendRequest(key=_bytes(key), value=value))

    def delete(self, key: Key) -> bool:
        """Returns whether the key existed."""
        return bool(self._write("Delete", api.DeleteRequest(key=_bytes(key))).deleted)

    def compare_and_set(self, key: Key, expected: bytes | None, value: bytes) -> bool:
        """Sets the key if its value is `expected`, where None is a missing key. Returns whether it did."""
        if expected is None:
            condition = api.Condition(exists=False)
        else:
            condition = api.Condition(etag=hashlib.sha256(expected).hexdigest())
        return self._write("Put", api.PutRequest(key=_bytes(key), value=value, condition=condition)) is not None

    def transact(self, compare: Iterable[Compare] = (), then: Iterable[Op] = (), otherwise: Iterable[Op] = ()) -> Result:
        """Atomically executes `then` if all comparisons hold, and `otherwise` if one does not."""
        request = api.TransactRequest(
            compare=map(_fields, compare), then=map(_operation, then), otherwise=map(_operation, otherwise)
        )
        response = self._write("Transact", request)
        return Result(response.succeeded, [_item(entry) for entry in response.results])

    def grant(self, ttl: float) -> str:
        """Returns a new lease, which ends once it has not been renewed for `ttl` seconds."""
        return str(self._call("Grant", api.GrantRequest(ttl_ms=round(ttl * 1000))).lease)

    def renew(self, lease: str) -> None:
        """Raises `NotExecuted` with the code "lease_not_found" if the lease has ended."""
        self._call("Renew", api.RenewRequest(lease=lease))

    def revoke(self, lease: str) -> None:
        """Ends the lease and deletes its keys."""
        self._call("Revoke", api.RevokeRequest(lease=lease))

    def _write(self, method: str, request: Any) -> Any:
        request.idempotency_key = str(uuid.uuid4())
        return self._call(method, request)

    def _call(self, method: str, request: Any) -> Any:
        began = Moment.now() if hasattr(request, "idempotency_key") else None
        return retry(lambda: self.attempt(method, request), self.retry_seconds, began)

    def attempt(self, method: str, request: Any) -> Any:
        """Sends a request once. Returns the response, or None if the request's condition did not hold."""
        stub = self.stub if hasattr(self.stub, method) else self.coordination
        try:
            return getattr(stub, method)(request, timeout=ATTEMPT_SECONDS)
        except grpc.RpcError as error:
            # Proxies and the gRPC library return the same statuses as eraft, so only eraft's error code proves anything.
            code = dict(error.trailing_metadata() or ()).get("eraft-code")
            if code in (None, "outcome_unknown"):
                raise Unknown(f"{error.code().name}: {error.details()}") from error
            if code == "condition_failed":
                return None
            raise NotExecuted(code, error.details(), temporary=error.code() in TEMPORARY) from error


def _bytes(key: Key) -> bytes:
    return key.encode() if isinstance(key, str) else key


def _fields(element: Compare | Op) -> dict[str, Any]:
    """Returns the fields that are set, with the key as bytes."""
    return {name: value for name, value in vars(element).items() if value is not None} | {"key": _bytes(element.key)}


def _operation(op: Op) -> Any:
    operation = _fields(op)
    kind = operation.pop("op").upper()
    return api.Operation(kind=kind, **operation)


def _item(entry: Any) -> Item | None:
    if entry.version == 0:
        return None
    return Item(entry.version, entry.created, entry.value, entry.lease or None, entry.ttl_ms or None)
