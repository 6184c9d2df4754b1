"""Keeps the file `version` equal to the key of that name. The file is a cache, so it is not synced."""

import os
import socket
import sys
import time

last_contact = time.monotonic()
delay = 0.1
current = b""
while time.monotonic() - last_contact < 60:
    try:
        with socket.create_connection(("config", 6379), timeout=3) as connection, connection.makefile("rb") as replies:
            while True:
                connection.sendall(b"GET version\r\n")
                header = replies.readline()
                value = b"0\r\n" if header == b"$-1\r\n" else replies.readline() if header[:1] == b"$" else b""
                if not value.endswith(b"\r\n"):
                    raise ConnectionError(f"unexpected reply {header!r}")
                if value != current:
                    with open("version.tmp", "wb") as file:
                        file.write(value.strip())
                    os.replace("version.tmp", "version")
                    current = value
                last_contact, delay = time.monotonic(), 0.1
                time.sleep(1)
    except OSError as error:
        print(f"reconnecting in {delay:.1f} s: {error}", file=sys.stderr)
        time.sleep(delay)
        delay = min(delay * 2, 5)
sys.exit("no contact with the configuration server for 60 s")
