"""Tests of the Python client against real nodes, which tests/cli/clients.rs starts. clients/go/client_test.go has the same cases.

NODE is a node, TLS_NODE one that requires the certificates in CERTS, and HISTORY a file that the caller checks afterwards.
The checker must reject each history HISTORY.wrong-*.
"""

import io
import json
import os
import pickle
import queue
import resource
import socket
import ssl
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from unittest import mock

import eraft_http
from eraft import Client, Compare, History, NotExecuted, Op, Unknown, tls_context

NODE, CERTS = os.environ["NODE"], os.environ["CERTS"]


class Relay:
    """Forwards requests to the node. It forwards nothing if `mode` is "hang", and cuts off the replies to writes if it is "drop"."""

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
        with suppress(OSError), source:
            while data := source.recv(65536):
                if self.mode == "drop" and b"Idempotency-Key" in data:
                    writes.append(data)
                if is_reply and writes:
                    break
                if self.mode != "hang":
                    target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


class Scripted(Client):
    """Gives each attempt, as a function, to the next entry of `script`. None lets the attempt pass."""

    script = ()

    def attempt(self, *request):
        step, *self.script = self.script or [None]
        return step(lambda: Client.attempt(self, *request)) if step else super().attempt(*request)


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
            db.update(self.key, lambda old: old + b"b")
            self.assertEqual(db.get_item(self.key).lease, lock.lease.id)
        self.assertTrue(db.compare_and_set(self.key, None, b"a", ttl=600))
        db.update(self.key, lambda old: old)
        self.assertLessEqual(db.get_item(self.key).ttl_ms, 600_000)
        db.update(self.key, lambda old: old, ttl=6000)
        self.assertGreater(db.get_item(self.key).ttl_ms, 600_000)
        # The same value gets a lease between the read and the write.
        lease = db.grant(600, self.key)
        rivals = [lambda: db.put(self.key, b"a", lease=lease)]
        db.update(self.key, lambda _: (rivals and rivals.pop()()) or b"b")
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
                db.update(self.key, partial(change_after, rivals))
            self.assertEqual(db.get(self.key), value)
        # A conflict under the same lease is no loss.
        self.assertEqual(db.update(self.key, partial(change_after, [partial(db.append, self.key, b"y")])), b"rivalyz")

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
        with self.db.lock(self.key, ttl=600), mock.patch.object(eraft_http, "POLL_SECONDS", 0.05):
            db = Client(NODE, history=path)
            with self.assertRaises(TimeoutError), db.lock(self.key, ttl=600, timeout=0.3):
                pass
        self.assertEqual([json.loads(line)["type"] for line in path.read_text().splitlines()[1:]], ["invoke", "ok", "invoke", "info"])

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
        self.assertEqual(f"{db.connection.host}:{db.connection.port}", NODE)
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

        for name, write, misbehave in [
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

        lease, slow = self.db.grant(600, self.key), Scripted(NODE, history=os.environ["HISTORY"])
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
            lambda key: db.put(key, b"d", ttl=600),
        ]
        for point in steps:
            key = f"{self.key}/{steps.index(point)}"
            other.put(key, b"a", ttl=600)
            for step in steps:
                step(key)
                if step is point:
                    # The history cannot tell this from an expiry.
                    self.assertTrue(other.delete(key))
            db.get(key)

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
            self.db.update(self.key, lambda old: old, lease=self.db.grant(hour))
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
        now = eraft_http._now
        self.addCleanup(setattr, eraft_http, "_now", now)
        eraft_http._now = lambda: now() + 600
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
        for address in ("", [], "http://a:1", "a:port", "a:1 b:2", "a:1,"):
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


unittest.main(warnings="ignore")
