"""The data types of keys, values, transactions and events."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal

Key = str | bytes
# A time to live, where a number means seconds.
Ttl = float | timedelta


@dataclass(frozen=True)
class Compare:
    """A condition on a key. Set exactly one of the other fields. A missing key has the version 0."""

    key: Key
    version: int | None = None
    created: int | None = None
    value: bytes | None = None
    exists: bool | None = None


@dataclass(frozen=True)
class Op:
    """An operation of a transaction. A put can have either a lease or a time to live."""

    op: Literal["get", "put", "append", "delete"]
    key: Key
    value: bytes | None = None
    lease: str | None = None
    ttl_ms: int | None = None


@dataclass(frozen=True)
class PutKeepingTtl(Op):
    """A put after which the key has the same deadline."""

    keep_ttl: bool = True


@dataclass(frozen=True)
class Item:
    """The state of a key. The value is empty in the result of a write."""

    version: int
    created: int
    value: bytes = b""
    lease: str | None = None
    ttl_ms: int | None = None


@dataclass(frozen=True)
class Result:
    """Whether all comparisons held, and the key of each executed operation, where None is a missing key."""

    succeeded: bool
    results: list[Item | None]


@dataclass(frozen=True)
class Event:
    """A write under a watched prefix. The value is None if the key was deleted or has expired."""

    key: bytes
    version: int
    value: bytes | None = None


def to_bytes(key: Key) -> bytes:
    """Returns a key's bytes. Text is encoded as UTF-8, and a buffer such as a `bytearray` is copied."""
    try:
        return key.encode() if isinstance(key, str) else bytes(memoryview(key))
    except TypeError:
        raise TypeError(f"a key must be a str or bytes, not {type(key).__name__}") from None


def to_value(value: Any) -> bytes:
    """Returns a value's bytes, which stay the same for every attempt. Text is encoded as UTF-8, and a file is read."""
    data = value.read() if hasattr(value, "read") else value
    try:
        return data.encode() if isinstance(data, str) else bytes(memoryview(data))
    except TypeError:
        raise TypeError(f"a value must be bytes, not {type(data).__name__}") from None


def has_value(key: Key, value: bytes | None) -> Compare:
    return Compare(key, exists=False) if value is None else Compare(key, value=to_value(value))
