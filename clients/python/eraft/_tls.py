"""TLS settings that follow changes of their files."""

import logging
import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

log = logging.getLogger("eraft")


def tls_context(ca: str, cert: str | None = None, key: str | None = None) -> ssl.SSLContext:
    """Returns the TLS settings for the PEM files of the cluster's CA, and of the client's certificate and key.

    A new connection uses the files' current contents. While these cannot be loaded, it uses the previous ones.
    """
    if key and not cert:
        raise ValueError(f"the key {key} has no certificate; pass the files in the order ca, cert, key")
    context = TlsFiles(ssl.PROTOCOL_TLS_CLIENT)
    context.open(ca, cert, key)
    return context


class TlsFiles(ssl.SSLContext):
    """A context cannot forget a CA, so changed files are loaded into a new one, which gets this one's settings."""

    def open(self, ca: str, cert: str | None, key: str | None) -> None:
        self._ca, self._cert, self._key = os.path.abspath(ca), cert and os.path.abspath(cert), key and os.path.abspath(key)
        self._loaded: tuple[list[bytes], ssl.SSLContext | None] = self._read(), None
        self._problem = ""
        self._load(self, None)

    def current(self) -> ssl.SSLContext:
        try:
            if (contents := self._read()) != self._loaded[0]:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                for name in ("check_hostname", "verify_mode", "verify_flags", "minimum_version", "maximum_version", "options"):
                    setattr(context, name, getattr(self, name))
                # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
                self._load(context, b"")
                self._loaded = contents, context
            self._problem = ""
        except OSError as error:
            if self._problem != str(error):
                self._problem = str(error)
                log.warning("cannot use the changed TLS files, so the previous ones stay in use: %s", error)
        return self._loaded[1] or self

    def _read(self) -> list[bytes]:
        return [Path(path).read_bytes() for path in (self._ca, self._cert, self._key) if path]

    def _load(self, context: ssl.SSLContext, password: bytes | None) -> None:
        with _naming(f"the CA {self._ca}"):
            context.load_verify_locations(self._ca)
        if self._cert:
            with _naming(f"the certificate {self._cert} with the key {self._key or self._cert}"):
                context.load_cert_chain(self._cert, self._key or None, password)


@contextmanager
def _naming(files: str) -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        raise ssl.SSLError(error.errno, f"cannot load {files}: {error}; pass PEM files in the order ca, cert, key") from error


def is_tls_rejection(error: ssl.SSLError) -> bool:
    """Whether one side has rejected the other's handshake, so that no request was read."""
    reason = getattr(error, "reason", None) or ""
    return "CERTIFICATE" in reason or reason in ("TLSV1_ALERT_UNKNOWN_CA", "TLSV1_ALERT_DECRYPT_ERROR", "WRONG_VERSION_NUMBER")
