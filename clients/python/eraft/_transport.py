"""One HTTP exchange on an open connection, with timeouts and cancellation."""

import http.client
import io
import socket
import ssl
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any, cast

from ._clock import now
from ._route import ATTEMPT_SECONDS, Route
from ._wire import Headers, Reply
from .retry import check_age

# An upload shows its progress in pieces of this size. A node accepts one piece per second as the slowest rate.
PIECE_BYTES = 16 << 10
# A call that waits looks this often whether it has been cancelled.
CANCEL_SECONDS = 0.25


def exchange(
    connection: http.client.HTTPConnection, route: Route, wait: float, method: str, path: str, body: bytes | None, headers: Headers
) -> Reply:
    """Sends a request and reads its reply. The timeouts limit silence, so a slow transfer takes as long as it needs."""
    sock, started, timeout = connection.sock, now(), route.timeout

    def pieces(data: bytes) -> Iterator[bytes]:
        nonlocal timeout
        for start in range(0, len(data), PIECE_BYTES):
            check_age(route.began)
            yield data[start : start + PIECE_BYTES]
            # On a slow link, progress shows in bursts, and the buffers take long to drain at the end.
            timeout = route.timeout + min(now() - started, ATTEMPT_SECONDS)
            sock.settimeout(timeout)

    is_large = body is not None and len(body) > PIECE_BYTES
    if body and is_large:
        headers = headers | {"Content-Length": str(len(body))}
        # Otherwise the kernel accepts megabytes at once, and hides the progress.
        with suppress(AttributeError, OSError):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 2 * PIECE_BYTES)
    sock.settimeout(timeout)
    # Connecting may have taken any time, if this process was paused.
    check_age(route.began)
    # A server that rejects a large body sends its reason and closes the connection before the body has been sent.
    with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
        connection.request(method, path, pieces(body) if body and is_large else body, headers)
    sock.settimeout(timeout + wait)
    reader = partial(_CancellableResponse, route=route, timeout=timeout + wait) if route.is_cancelled else http.client.HTTPResponse
    connection.response_class = cast(type[http.client.HTTPResponse], reader)
    with connection.getresponse() as response:
        return Reply(response.status, response.read(), response.headers)


class _CancellableResponse(http.client.HTTPResponse):
    def __init__(self, sock: socket.socket, *arguments: Any, route: Route, timeout: float, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp = io.BufferedReader(_CancellableReader(sock, self.fp, route, timeout))


class _CancellableReader(io.RawIOBase):
    """Reads from a socket in short steps. `file` keeps the socket open until the reply has been read."""

    def __init__(self, sock: socket.socket, file: io.IOBase, route: Route, timeout: float) -> None:
        self._sock, self._file, self._route, self._timeout = sock, file, route, timeout
        sock.settimeout(CANCEL_SECONDS)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        end = now() + self._timeout
        while True:
            self._route.check_cancelled()
            try:
                return self._sock.recv_into(buffer)
            except TimeoutError:
                if now() >= end:
                    raise

    def close(self) -> None:
        self._file.close()
        super().close()


def peer_address(sock: socket.socket) -> str:
    with suppress(OSError):
        host, port = sock.getpeername()[:2]
        return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return ""
