"""Tests of the Python client against real nodes, which tests/cli/clients.rs starts. clients/go/client_test.go has the same cases.

NODE is a node, TLS_NODE one that requires the certificates in CERTS, and HISTORY a file that the caller checks afterwards.
PROGRAM is eraft, and FREE_ADDRESSES are three addresses for further nodes. The checker must reject each history HISTORY.wrong-*.
"""

import fcntl
import http.client
import io
import json
import os
import pickle
import queue
import resource
import shutil
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest import mock

from eraft import (
    Cancelled,
    Client,
    Compare,
    History,
    NotExecuted,
    Op,
    Unknown,
    _client,
    tls_context,
)

NODE, CERTS = os.environ["NODE"], os.environ["CERTS"]


class Relay:
    """Forwards requests to the node. It forwards nothing if `mode` is "hang", and cuts off the replies to writes if it is "drop".

    Raising `generation` silences the existing connections.
    """

    generation = 0

    def __init__(self, mode=""):
        self.mode, self.server = mode, socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.server.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, far = self.server.accept()[0], socket.create_connection(NODE.split(":"))
            writes = []
            for pair in ((near, far), (far, near)):
                threading.Thread(target=self.copy, args=[*pair, writes, pair[0] is far], daemon=True).start()

    def copy(self, source, target, writes, is_reply):
        generation = self.generation
        with suppress(OSError), source:
            while data := source.recv(65536):
                if self.mode == "drop" and b"Idempotency-Key" in data:
                    writes.append(data)
                if is_reply and writes:
                    break
                if self.mode != "hang" and generation == self.generation:
                    target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


class Scripted(Client):
    """Gives each attempt, as a function, to the next entry of `script`. None lets the attempt pass."""

    script = ()

    def attempt(self, *request):
        step, *self.script = self.script or [None]
        return step(lambda: Client.attempt(self, *request)) if step else super().attempt(*request)


class Mock(BaseHTTPRequestHandler):
    """Reads each request slowly, and answers a GET with a slow megabyte unless it is a health check."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.paths.append(self.path)
        pieces = 64 if self.command == "GET" and self.path != "/v1/health" else 0
        for _ in range(int(self.headers.get("Content-Length", 0)) >> 14):
            self.rfile.read(1 << 14)
            time.sleep(0.02)
        self.send_response(200)
        self.send_header("Content-Length", pieces << 14)
        self.end_headers()
        for _ in range(pieces):
            self.wfile.write(bytes(1 << 14))
            time.sleep(0.02)

    do_PUT = do_GET

    def log_message(self, *_):
        pass


def drop(_send):
    raise Unknown("the request was lost")


def lose_reply(send):
    send()
    raise Unknown("the reply was lost")


def change_after(rivals, old):
    while rivals:
        rivals.pop()()
    return (old or b"") + b"z"


class ClientTest(unittest.TestCase):
    def setUp(self):
        self.key = f"python/{self.id()}"
        self.db = self.client(NODE)

    def client(self, address, retry_seconds=60):
        return Client(address, retry_seconds, history=os.environ["HISTORY"])

    def dead_address(self):
        closed = socket.socket()
        self.addCleanup(closed.close)
        closed.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{closed.getsockname()[1]}"

    def mock_server(self, port=0):
        server = ThreadingHTTPServer(("127.0.0.1", port), Mock)
        server.paths = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        return server

    def suspension(self, clocks=("clock_gettime", "time")):
        """Returns a function that advances `clocks` by some seconds, for the rest of the test. `time.monotonic` stands still."""
        slept = []
        for name in clocks:
            patch = mock.patch.object(time, name, partial(lambda read, *clock: read(*clock) + sum(slept), getattr(time, name)))
            patch.start()
            self.addCleanup(patch.stop)
        return slept.append

    def test_update_has_one_effect_however_often_its_first_error_is_retried(self):
        for script, result in [([drop, None, lose_reply], b"100z"), ([None, drop, None, None, lose_reply], b"100z")]:
            db = Scripted(NODE, 0)
            db.script = script
            db_key = f"{self.key}/{len(script)}"
            with self.assertRaises(Unknown) as first:
                db.update(db_key, lambda old: (old or b"") + b"z")
            Client(NODE).put(db_key, b"100")
            self.assertRaises(Unknown, first.exception.retry)
            self.assertEqual([first.exception.retry(), first.exception.retry(), db.get(db_key)], [result] * 3)

    def test_values_become_bytes_once_or_are_rejected(self):
        db = Scripted(NODE)
        for value in ("café", io.BytesIO("café".encode()), bytearray("café".encode())):
            db.script = [lose_reply]
            db.put(self.key, value)
            self.assertEqual(db.get(self.key), "café".encode())
        self.assertRaisesRegex(TypeError, "must be bytes", db.update, self.key, lambda _: None)
        self.assertRaisesRegex(TypeError, "must be bytes", db.append, self.key, 5)
        self.assertRaisesRegex(TypeError, "must be a str", db.put, self.key, b"", idempotency_key=5)
        self.assertTrue(db.compare_and_set(self.key, "café", "a", idempotency_key="订单"))

    def test_update_keeps_the_expiry_unless_given_one(self):
        db = self.db
        with db.lock(self.key, b"a", timeout=None) as lock:
            for options in ({}, {"ttl": 600}, {"lease": db.grant(600, self.key)}):
                self.assertRaisesRegex(NotExecuted, "condition_failed.*pass lease=", db.update, self.key, bytes, **options)
            self.assertEqual(db.update(self.key, lambda old: old + b"b", lease=lock.lease.id), b"ab")
            self.assertEqual(db.get_item(self.key).lease, lock.lease.id)
        self.assertTrue(db.compare_and_set(self.key, None, b"a", ttl=600))
        db.update(self.key, lambda old: old)
        self.assertLessEqual(db.get_item(self.key).ttl_ms, 600_000)
        db.update(self.key, lambda old: old, ttl=6000)
        self.assertGreater(db.get_item(self.key).ttl_ms, 600_000)
        # The same value gets a lease between the read and the write.
        lease = db.grant(600, self.key)
        rivals = [lambda: db.put(self.key, b"a", lease=lease)]
        self.assertRaisesRegex(NotExecuted, "condition_failed", db.update, self.key, partial(change_after, rivals))
        self.assertEqual(db.get_item(self.key).lease, lease)

    def test_update_fails_once_the_key_has_lost_its_lease(self):
        db = self.db
        for lose, value in [
            (db.revoke, None),
            (lambda _: db.delete(self.key), None),
            (lambda _: db.put(self.key, b"rival"), b"rival"),
            (lambda _: db.put(self.key, b"rival", lease=db.grant(600, self.key)), b"rival"),
        ]:
            lease = db.grant(600, self.key)
            db.put(self.key, b"a", lease=lease)
            rivals = [partial(lose, lease)]
            with self.assertRaisesRegex(NotExecuted, f"condition_failed.*{lease}"):
                db.update(self.key, partial(change_after, rivals), lease=lease)
            self.assertEqual(db.get(self.key), value)
        # A conflict under the same lease is no loss.
        db.put(self.key, b"a", lease=lease)
        self.assertEqual(db.update(self.key, partial(change_after, [partial(db.append, self.key, b"y")]), lease=lease), b"ayz")

    def test_recorder_accepts_a_lock_that_creates_its_key_twice(self):
        def delete_and_lose_reply(send):
            send()
            self.assertTrue(self.db.delete(self.key))
            raise Unknown("the reply was lost")

        db = Scripted(NODE, history=os.environ["HISTORY"])
        db.get(self.key)
        db.script = [None, delete_and_lose_reply]
        with db.lock(self.key, b"a", ttl=600):
            self.assertEqual(self.db.get(self.key), b"a")

    def test_recorder_has_one_finished_operation_for_all_polls_of_a_waiter(self):
        path = Path(os.environ["HISTORY"] + ".waiter")
        with self.db.lock(self.key, ttl=600), mock.patch.object(_client, "POLL_SECONDS", 0.05):
            db = Client(NODE, history=path)
            with self.assertRaises(TimeoutError), db.lock(self.key, ttl=600, timeout=0.3):
                pass
        events = [event.get("f", event["type"]) for event in map(json.loads, path.read_text().splitlines()[1:])]
        self.assertEqual(events, ["grant", "ok", "transact", "ok", "lock", "info", "revoke", "ok"])

    def test_misspelled_operation_is_rejected_before_it_is_recorded(self):
        for branch in ("then", "otherwise"):
            self.assertRaisesRegex(NotExecuted, "invalid_request", self.db.transact, **{branch: [Op("set", self.key, b"")]})
        self.assertNotIn(self.key, Path(os.environ["HISTORY"]).read_text())

    def test_forked_child_neither_holds_nor_releases_the_lock(self):
        with ExitStack() as stack:
            lock = stack.enter_context(self.db.lock(self.key, b"a", ttl=600))
            if (child := os.fork()) == 0:
                is_lost = lock.lost.is_set() and not lock.lease.is_alive()
                stack.close()
                os._exit(0 if is_lost else 1)
            self.assertEqual((os.waitpid(child, 0)[1], self.db.get(self.key), lock.lease.is_alive()), (0, b"a", True))

    def test_lost_lock_is_no_longer_renewed(self):
        with Client(NODE).lock(self.key, b"a", ttl=1) as lock:
            lock.lease.valid_until = 0
            self.assertTrue(lock.lost.wait(60))
            self.assertEqual((self.db.wait(self.key, b"a", 20), lock.lease.is_alive()), (None, False))

    def test_short_locks_and_waits_leave_dead_and_hung_nodes(self):
        for first in (self.dead_address(), Relay("hang").address):
            with Client([first, NODE]).lock(self.key, timeout=0):
                pass
        db = Scripted([self.dead_address(), NODE])
        db.wait(self.key, b"old", None)
        db.retry_seconds = 0
        self.assertIsNone(db.get(self.key))
        self.assertRaises(Unknown, Client(self.dead_address(), 10**6).wait, self.key, None, 0)

    def test_holder_that_cannot_start_threads_learns_of_its_loss(self):
        with Client(NODE).lock(self.key, ttl=2) as lock, mock.patch.object(threading.Thread, "start", side_effect=RuntimeError):
            self.assertTrue(lock.lost.wait(60))

    def test_renewal_counts_while_a_thread_is_slow_to_start(self):
        start, has_finished = threading.Thread.start, queue.Queue()

        def start_slowly(thread):
            start(thread)
            thread.join(20)
            has_finished.put(not thread.is_alive())

        with Client(NODE).lease(10), mock.patch.object(threading.Thread, "start", start_slowly):
            self.assertTrue(has_finished.get(timeout=60))

    def test_waiter_that_gives_up_in_an_outage_does_not_wait_for_its_lease(self):
        db = Scripted(NODE, 10**6)
        db.script = [None] + [drop] * 10_000
        with self.assertRaises(TimeoutError), db.lock(self.key, ttl=3600, timeout=0):
            pass

    def test_plain_lease_is_renewed_again_after_it_was_lost(self):
        with Client(NODE).lease(10) as lease:
            lease.valid_until = 0
            self.assertTrue(lease.lost.wait(60))
            for _ in range(600):
                if lease.is_alive():
                    break
                time.sleep(0.1)
            self.assertTrue(lease.is_alive())

    def test_rejection_of_a_long_key_is_final_and_can_be_pickled(self):
        with self.assertRaises(NotExecuted) as rejected:
            Client(NODE, 5).put("é" * 12000, b"")
        copy = pickle.loads(pickle.dumps(rejected.exception))
        self.assertEqual((copy.code, copy.temporary, str(copy)), ("request_too_large", False, str(rejected.exception)))

    def test_recorder_shows_wrong_results_but_accepts_repeated_writes(self):
        for db in (self.db, self.client(NODE)):
            db.put(self.key, b"0")
            db.put(self.key, b"1", idempotency_key=self.key)
            db.get(self.key)
        other = Client(NODE)

        def give_up_waiting(db, key):
            with self.assertRaises(TimeoutError), db.lock(key, timeout=0):
                pass

        def lock_after_a_loss(db, key):
            other.delete(key)
            with db.lock(key):
                pass

        def lock_twice(db, key):
            db.delete(key)
            with db.lock(key, ttl=600):
                other.delete(key)
                with db.lock(key, ttl=600):
                    pass

        def lose_a_renewed_lease(db, key):
            lease = other.grant(600)
            db.renew(lease)
            db.put(key, b"2", lease=lease)

        for name, write, misbehave in [
            ("two-holders", lock_twice, other.get),
            ("early-expiry", lambda db, key: (db.put(key, b"2", ttl=600), db.update(key, lambda _: b"3")), other.delete),
            ("early-end-of-lease", lose_a_renewed_lease, other.delete),
            ("lost-put", lambda db, key: db.put(key, b"2", idempotency_key=key), lambda key: other.put(key, b"1")),
            ("doubled-append", lambda db, key: [db.append(key, b"2", idempotency_key=key) for _ in "12"], lambda key: other.append(key, b"2")),
            ("vanished-key", lambda db, key: (db.put(key, b"2", ttl=600), db.put(key, b"3")), other.delete),
            ("vanished-append", lambda db, key: (db.put(key, b"2", ttl=600), db.delete(key), db.append(key, b"3")), other.delete),
            ("vanished-swap", lambda db, key: (db.put(key, b"2", ttl=600), db.compare_and_set(key, b"2", b"3")), other.delete),
            ("vanished-after-update", lambda db, key: (db.update(key, lambda _: b"2", ttl=600), db.put(key, b"3")), other.delete),
            ("vanished-after-wait", lambda db, key: (give_up_waiting(db, key), db.put(key, b"3")), other.delete),
            ("lock-of-a-permanent-key", lock_after_a_loss, other.get),
        ]:
            db, key = Client(NODE, history=f"{os.environ['HISTORY']}.wrong-{name}"), f"{self.key}/{name}"
            db.put(key, b"1")
            write(db, key)
            misbehave(key)
            db.get(key)

    def test_recorder_accepts_a_late_first_read_of_an_expired_key(self):
        def overtake(send):
            reply = send()
            Client(NODE).revoke(lease)
            self.db.get(self.key)
            return reply

        lease, slow = Client(NODE).grant(600, self.key), Scripted(NODE, history=os.environ["HISTORY"])
        Client(NODE).put(self.key, b"a", lease=lease)
        slow.script = [overtake]
        self.assertIsNone(slow.get(self.key))

    def test_recorder_accepts_an_expiry_at_any_point(self):
        db, other = self.db, Client(NODE)
        steps = [
            db.get,
            lambda key: db.append(key, b"b"),
            lambda key: db.update(key, lambda old: (old or b"") + b"z"),
            lambda key: db.compare_and_set(key, None, b"c"),
            lambda key: db.put(key, b"d", ttl=0.2),
        ]
        for point in steps:
            key = f"{self.key}/{steps.index(point)}"
            other.put(key, b"a", ttl=0.2)
            for step in steps:
                step(key)
                if step is point:
                    time.sleep(0.4)
            db.get(key)

    def test_recorder_accepts_transactions_and_their_repetitions(self):
        db, other = self.db, self.key + "/other"
        Client(NODE).put(other, b"old", idempotency_key=other)
        db.put(other, b"old", idempotency_key=other)
        steps = [Op("put", self.key, b"a"), Op("get", self.key), Op("delete", self.key), Op("append", self.key, b"b"), Op("get", self.key)]
        for _ in "12":
            # The repetition gets the first result, although its comparison would now hold.
            self.assertFalse(db.transact([Compare(self.key, exists=True)], steps, idempotency_key=self.key).succeeded)
            self.assertTrue(db.transact([Compare(other, version=db.get_item(other).version)], steps).succeeded)
        self.assertRaises(NotExecuted, db.transact, [Compare(other, version=-1)], [Op("put", other, b"", ttl_ms=0.5)])

    def test_recorder_tells_a_plain_write_from_the_equivalent_transaction(self):
        db, key = self.db, self.key
        for _ in "12":
            db.append(key, b"a", idempotency_key=key)
            db.transact(then=[Op("append", key, b"a")], idempotency_key=key)
        self.assertEqual(db.get(key), b"aa")
        # A put with a time to live is a transaction, so the second call repeats the first.
        db.put(key, b"b", ttl=600, idempotency_key=key + "/ttl")
        db.put(key, b"c")
        db.transact(then=[Op("put", key, b"b", ttl_ms=600_000)], idempotency_key=key + "/ttl")
        self.assertEqual(db.get(key), b"c")

    def test_retry_that_is_rejected_permanently_cannot_be_repeated(self):
        db, lease = Scripted(NODE, 0), self.db.grant(600)
        db.script = [drop]
        with self.assertRaises(Unknown) as first:
            db.put(self.key, b"", lease=lease)
        self.db.revoke(lease)
        with self.assertRaisesRegex(Unknown, "cannot help.*lease_not_found") as second:
            first.exception.retry()
        self.assertIsNone(second.exception.repeat)

    def test_ttl_may_be_a_timedelta(self):
        hour = timedelta(hours=1)
        with self.db.lock(self.key, ttl=hour):
            self.db.renew(self.db.grant(hour))
        self.db.put(self.key, b"", ttl=hour)
        self.assertAlmostEqual(self.db.get_item(self.key).ttl_ms, 3_600_000, delta=600_000)

    def test_history_has_only_whole_lines_after_a_failed_write(self):
        path = Path(os.environ["HISTORY"] + ".torn")
        history, limits = History(path, "kv"), resource.getrlimit(resource.RLIMIT_FSIZE)
        header = path.read_bytes()
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(header) + 9, limits[1]))
        try:
            self.assertRaises(OSError, history.invoke, {"f": "get"})
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        self.assertEqual(path.read_bytes(), header)
        path.write_bytes(header + b'{"proc')
        history.invoke({"f": "get"})
        self.assertEqual(json.loads(path.read_bytes()[len(header) :])["f"], "get")

    def test_operations_keep_any_bytes_and_tell_empty_from_missing(self):
        db, key = self.db, self.key.encode() + b"/../ +%?\xff"
        Client(NODE).put(key, b"old")
        self.assertEqual([db.compare_and_set(key, old, b"") for old in (None, b"", b"old")], [False, False, True])
        self.assertEqual(db.get(key), b"")
        db.append(key, b"\xfe")
        self.assertEqual([(found, item.value) for found, item in db.scan(self.key)], [(key, b"\xfe")])
        result = db.transact([Compare(key, version=0)], [Op("put", key, b"a")], [Op("get", key), Op("delete", key)])
        self.assertEqual((result.succeeded, result.results[0].value), (False, b"\xfe"))
        self.assertEqual((db.delete(key), db.get(key)), (False, None))
        db.put(key, b"brief", ttl=0.05)
        self.assertEqual((db.wait(key, b"brief", 60), db.get(key)), (None, None))

    def test_update_loses_no_increment_of_threads_or_forked_processes(self):
        def increment(_):
            return self.db.update(self.key, lambda old: b"%d" % (int(old or 0) + 1))

        increment(0)
        child = os.fork()
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(increment, range(9)))
        if child == 0:
            os._exit(0)
        os.waitpid(child, 0)
        self.assertEqual(self.db.get(self.key), b"19")

    def test_calls_leave_dead_and_hung_nodes(self):
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            addresses = [f"127.0.0.1:{closed.getsockname()[1]}", Relay("hang").address, NODE]
            self.client(addresses).append(self.key, b"x")
        self.assertEqual(self.db.get(self.key), b"x")

    def test_unknown_write_is_repeated_once(self):
        relay = Relay()
        db = self.client(relay.address, 0)
        for write, result, value in [
            (lambda: db.append(self.key, b"x"), None, b"x"),
            (lambda: db.compare_and_set(self.key, b"x", b"y"), True, b"y"),
            (lambda: db.update(self.key, lambda old: old + b"z"), b"yz", b"yz"),
            (lambda: db.delete(self.key), True, None),
        ]:
            relay.mode = "drop"
            with self.assertRaises(Unknown) as first:
                write()
            with self.assertRaises(Unknown) as second:
                first.exception.retry()
            relay.mode = ""
            self.assertEqual((self.db.get(self.key), second.exception.retry(), self.db.get(self.key)), (value, result, value))
        key = pickle.loads(pickle.dumps(first.exception)).idempotency_key
        self.assertTrue(self.db.delete(self.key, idempotency_key=key))

    def test_unknown_write_is_not_repeated_after_the_cluster_may_have_forgotten_it(self):
        with self.assertRaises(Unknown) as first:
            self.client(Relay("drop").address, 0).append(self.key, b"x")
        self.suspension()(600)
        with self.assertRaisesRegex(Unknown, "too old") as second:
            first.exception.retry()
        self.assertIsNone(second.exception.repeat)

    def test_rejections_have_their_codes(self):
        with socket.socket() as closed, self.assertRaisesRegex(NotExecuted, "value_too_large"):
            closed.bind(("127.0.0.1", 0))
            Client([f"127.0.0.1:{closed.getsockname()[1]}", NODE]).put(self.key, bytes(8 << 20))
        # An unanswered attempt hides a later rejection only if it was a write.
        lease = self.db.grant(10)
        self.db.revoke(lease)
        with self.assertRaisesRegex(NotExecuted, "lease_not_found"):
            Client([Relay("hang").address, NODE]).renew(lease)
        with self.assertRaises(Unknown):
            Client([Relay("drop").address, NODE]).put(self.key, b"", lease=lease)
        for address in ("", [], "http://a:1", "a:port", "a:1 b:2", "a:1,", "a", "a:", "a:0", "[::1]"):
            self.assertRaises(ValueError, Client, address)
        self.assertRaisesRegex(ValueError, "another header", History, os.environ["HISTORY"], "bank")

    def test_mirror_resumes_at_another_node_and_after_lost_events(self):
        relay, db = Relay(), Client(NODE)
        values, key = Client([relay.address, NODE]).mirror(self.key), self.key.encode()
        self.assertEqual(next(values), {})
        relay.mode = "hang"
        for _ in range(18):
            db.put(key, bytes(1_000_000))
        db.put(key, b"last")
        with self.assertLogs("eraft") as logs:
            self.assertEqual(next(values), {key: b"last"})
        self.assertIn("events_gone", logs.output[0])
        db.delete(key)
        self.assertEqual(next(values), {})

    def test_lock_tells_its_holder_of_each_kind_of_loss(self):
        relay = Relay()
        for lose in [
            lambda lock: self.db.revoke(lock.lease.id),
            lambda lock: self.db.delete(self.key),
            lambda lock: setattr(relay, "mode", "hang"),
        ]:
            with self.client(relay.address).lock(self.key, b"a", ttl=3) as lock:
                lose(lock)
                self.assertTrue(lock.lost.wait(60))
        with self.db.lock(self.key, b"b", ttl=600) as successor:
            with self.assertRaises(TimeoutError), self.db.lock(self.key, timeout=0.1):
                pass
            self.assertFalse(successor.lost.is_set())
            self.assertEqual((successor.token > lock.token, self.db.get(self.key)), (True, b"b"))
        self.assertIsNone(self.db.get(self.key))

    def test_tls_needs_the_right_certificates(self):
        node, own = os.environ["TLS_NODE"], [f"{CERTS}/{name}" for name in ("ca.crt", "app.crt", "app.key")]
        db = Client(node, tls=tls_context(*own))
        for _ in range(2):
            db.append(self.key, b"x")
        self.assertEqual(db.get(self.key), b"xx")
        for address, files in [(node, [f"{CERTS}/other/ca.crt", *own[1:]]), (node, own[:1]), (NODE, own), (node, None)]:
            with self.subTest(address=address, files=files), self.assertRaises(NotExecuted) as rejected:
                Client(address, 5, tls=files and tls_context(*files)).put(self.key, b"")
            self.assertFalse(rejected.exception.temporary)
        self.assertRaisesRegex(NotExecuted, "tls_required.*tls=tls_context", Client(node).get, self.key)
        self.assertRaisesRegex(TypeError, "tls=tls_context", Client, node, tls=True)
        distrusting = Client([node, *[self.dead_address()] * 20], 0.5, tls=tls_context(f"{CERTS}/other/ca.crt"))
        self.assertRaisesRegex(NotExecuted, "tls_failed", distrusting.put, self.key, b"")
        self.assertRaisesRegex(ssl.SSLError, "the certificate .*app.key", tls_context, own[0], own[2], own[1])

    def test_suspension_repeats_no_write_and_ends_leases(self):
        for clock in ("clock_gettime", "time"):
            db, suspend = Scripted(NODE), self.suspension([clock])

            def suspend_and_lose_reply(seconds, send, suspend=suspend):
                send()
                suspend(seconds)
                raise Unknown("the reply was lost")

            db.script = [partial(suspend_and_lose_reply, 300)]
            db.append(self.key, b"x")
            with Client(NODE).lock(f"{self.key}/lock", ttl=600) as lock:
                db.script = [partial(suspend_and_lose_reply, 660), self.fail]
                self.assertRaisesRegex(Unknown, "too old", db.append, self.key, b"x")
                self.assertEqual((lock.lease.is_alive(), lock.lost.is_set()), (False, True))
        connect = http.client.HTTPConnection.connect
        with mock.patch.object(http.client.HTTPConnection, "connect", lambda it: (connect(it), suspend(660))):
            self.assertRaisesRegex(Unknown, "too old", Client(NODE).append, self.key, b"x")
        self.assertEqual(Client(NODE).get(self.key), b"xxxx")

    def test_new_connections_use_replaced_tls_files(self):
        with tempfile.TemporaryDirectory() as home:
            files = [shutil.copy(f"{CERTS}/other/{name}", home) for name in ("ca.crt", "app.crt", "app.key")]
            db = Client(os.environ["TLS_NODE"], tls=tls_context(*files))
            shutil.copy(f"{CERTS}/ca.crt", home)
            self.assertRaisesRegex(NotExecuted, "tls_failed", db.put, self.key, b"")
            for name in ("app.crt", "app.key"):
                shutil.copy(f"{CERTS}/{name}", home)
            db.put(self.key, b"")
            for damage in (partial(shutil.copy, f"{CERTS}/other/app.key", home), partial(os.remove, files[0])):
                damage()
                db.close()
                with self.assertLogs("eraft"):
                    db.put(self.key, b"")
            self.assertIsNone(db.wait(f"{self.key}/missing", None, 0.6))

    def test_calls_and_renewals_leave_a_pool_of_dead_connections(self):
        relays = [Relay(), Relay()]
        holder, writer = (Client(relay.address, 10) for relay in relays)
        with ThreadPoolExecutor(64) as pool:
            list(pool.map(lambda db: db.wait(self.key, None, 1), [holder, writer] * 32))
        with holder.lock(self.key, ttl=4) as lock:
            for relay in relays:
                relay.generation += 1
            writer.put(f"{self.key}/put", b"")
            self.assertFalse(lock.lost.wait(2))

    def test_slow_transfers_need_one_attempt(self):
        server = self.mock_server()
        db = Client(f"127.0.0.1:{server.server_port}")
        with mock.patch.object(_client, "FIRST_ATTEMPT_SECONDS", 0.8):
            db.put(self.key, bytes(1 << 20))
            self.assertEqual((len(db.get(self.key)), len(server.paths)), (1 << 20, 2))

    def test_cancel_and_close_end_waits_but_not_held_locks(self):
        db = Client(NODE)

        def acquire(cancel):
            with db.lock(self.key, b"b", ttl=600, cancel=cancel):
                pass

        for cancel in (threading.Event(), None):
            with db.lock(self.key, b"a", ttl=600) as held, ThreadPoolExecutor(4) as pool:
                waiters = [pool.submit(acquire, cancel), pool.submit(db.wait, self.key, b"a", None, cancel=cancel)]
                iterators = [pool.submit(list, follow(self.key, cancel=cancel)) for follow in (db.mirror, db.watch_prefix)]
                time.sleep(0.7)
                cancel.set() if cancel else db.close()
                self.assertEqual([type(it.exception(20)) for it in waiters], [Cancelled] * 2)
                self.assertEqual([len(it.result(20)) for it in iterators], [1, 1])
                self.assertFalse(held.lost.is_set())
            self.assertIsNone(db.get(self.key))

    def test_keys_and_prefixes_may_be_any_buffer(self):
        for kind in (bytearray, memoryview):
            key = kind(f"{self.key}/{kind.__name__}".encode())
            batches = self.db.watch_prefix(key)
            next(batches)
            with self.db.lock(key, b"a"):
                self.assertEqual((self.db.get(key), next(self.db.mirror(key))), (b"a", {bytes(key): b"a"}))
                self.assertEqual([found for found, _ in self.db.scan(key)], [next(batches)[0][0].key])
        self.assertRaisesRegex(TypeError, "a key must be", self.db.scan, None)

    @mock.patch.multiple(_client, POLL_SECONDS=0.1, CONFIRM_SECONDS=0.1, STALE_SECONDS=0.5)
    def test_mirror_says_that_it_is_stale_although_its_polls_succeed(self):
        failures = []

        class Flaky(Client):
            def attempt(self, method, path, *rest):
                if path.startswith("/v1/kv?") and failures:
                    raise NotExecuted("unavailable", failures.pop(), temporary=True)
                return super().attempt(method, path, *rest)

        db = Flaky(NODE, 0)
        plain, consenting = db.mirror(self.key), db.mirror(self.key, on_stale=lambda _: failures.clear())
        with self.assertLogs("eraft"):
            self.assertEqual([next(plain), next(consenting)], [{}, {}])
            failures.append("a short outage")
            threading.Timer(1, Client(NODE).put, [self.key, b""]).start()
            self.assertEqual([len(next(plain)), len(next(consenting))], [1, 1])
            failures.extend(["a long outage"] * 1000)
            self.assertRaisesRegex(NotExecuted, "a long outage", next, plain)
            self.assertEqual((len(next(consenting)), failures), (1, []))

    def test_update_keeps_a_deadline_with_and_without_keep_ttl(self):
        class Distant(Client):
            code, kept = None, 0

            def attempt(self, method, path, *rest):
                if "?keep_ttl" in path and self.code:
                    raise NotExecuted(self.code, "", temporary=False)
                self.kept += "?keep_ttl" in path
                # Only writes are slow, so the duration of a read does not show the delay.
                time.sleep(0.05 * (method == "PUT"))
                return super().attempt(method, path, *rest)

        db = Distant(NODE)
        # The second code is that of release 0.1.8, after a client has seen a newer node.
        for db.code, ttl in [(None, 600), ("invalid_request", 1200), ("upgrade_required", 1800)]:
            db.put(self.key, b"", ttl=ttl)
            end = time.monotonic() + ttl
            for _ in range(20):
                db.update(self.key, lambda old: old + b"z")
            item = db.get_item(self.key)
            self.assertAlmostEqual(item.ttl_ms / 1000, end - time.monotonic(), delta=0.7)
            self.assertEqual((len(item.value), db.kept), (20, 21))

    def test_history_is_private_and_outlasts_a_paused_holder_of_its_lock(self):
        with open(os.environ["HISTORY"]) as paused:
            fcntl.flock(paused, fcntl.LOCK_EX)
            db = self.client(NODE)
            db.put(self.key, b"a")
            self.assertEqual((db.get(self.key), paused.read().count(self.key)), (b"a", 3))
        self.assertEqual(os.stat(os.environ["HISTORY"]).st_mode & 0o777, 0o600)

    def test_client_learns_the_members_and_writes_to_no_other_cluster(self):
        addresses = os.environ["FREE_ADDRESSES"].split(",")

        def serve(number, members):
            home = tempfile.TemporaryDirectory()
            command = [os.environ["PROGRAM"], "serve", "kv", "--id", str(number), "--cluster", ",".join(members), "--db", home.name]
            command += ["--cluster-id", f"of-{len(members)}"]
            process, stack = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL), ExitStack()
            for step in (home.cleanup, process.wait, process.kill):
                stack.callback(step)
            self.addCleanup(stack.close)
            return stack.close

        stop = [serve(number, addresses) for number in (1, 2, 3)]
        first, second = Client(addresses[0]), Client(addresses[1], 3)
        first.put(self.key, b"")
        second.get(self.key)
        self.assertEqual(first.addresses, addresses)

        stop[0]()
        stop_foreign, foreign = serve(1, addresses[:1]), Client(addresses[0])
        self.assertIsNone(foreign.get(self.key))
        first.append(self.key, b"own")
        self.assertEqual((first.get(self.key), foreign.get(self.key)), (b"own", None))

        # Every address, given or learned, now belongs to another cluster.
        stop[1]()
        stop[2]()
        stop_others = [serve(1, [address]) for address in addresses[1:]]
        for address in addresses[1:]:
            Client(address).get(self.key)
        with self.assertRaises(NotExecuted) as refused:
            first.get(self.key)
        self.assertEqual((refused.exception.code, refused.exception.temporary), ("wrong_cluster", False))

        # A node of release 0.1.8 ignores the cluster's ID in a request.
        for stop_one in (stop_foreign, *stop_others):
            stop_one()
        for db in (first, foreign):
            db.close()
        old = self.mock_server(int(addresses[0].split(":")[1]))
        # The client may be avoiding the address after a failure, so one write must follow its next contact.
        for _ in range(20):
            had_contact = bool(old.paths)
            self.assertRaises((Unknown, NotExecuted), second.put, self.key, b"")
            if had_contact:
                break
        self.assertEqual(set(old.paths), {"/v1/health"})

        behind_proxy = Client(Relay().address)
        behind_proxy.get(self.key)
        self.assertEqual(len(behind_proxy.addresses), 1)


unittest.main(warnings="ignore")
