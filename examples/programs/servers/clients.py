"""The clients of the servers in this directory. The first argument names one, and only its library is imported."""
import base64
import json
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import cache
from importlib import import_module
from socket import create_connection
from typing import Any

from operations import Operation, Rejected, request, serve  # type: ignore[import-not-found]  # The test file copies it beside this one.


def http(op: Operation, port: int, path: str, query: str = "") -> str | None:
    """Uses a resource as a register."""
    is_read = op["f"] == "read"
    status, text = request(op["node"], port, "GET", path + query) if is_read else request(op["node"], port, "PUT", path, str(op["value"]))
    if status >= 300 and (status, is_read) != (404, True):
        raise OSError(f"status {status}: {text}")
    return text if is_read and status == 200 else None


def nginx(op: Operation) -> object:
    return http(op, 8080, f"/{op['key']}")


def consul(op: Operation) -> object:
    return http(op, 8500, f"/v1/kv/{op['key']}", "?raw&consistent")


def memcached(op: Operation) -> object:
    with closing(import_module("pymemcache").Client(op["node"], timeout=3, default_noreply=False)) as server:
        if op["f"] == "write":
            return server.set(str(op["key"]), op["value"])
        return (value := server.get(str(op["key"]))) and int(value)


def valkey(op: Operation) -> object:
    with closing(import_module("redis").RedisCluster(op["node"], socket_timeout=3, cluster_error_retry_attempts=1)) as cluster:
        if op["f"] == "write":
            return cluster.set(op["key"], op["value"])
        return (value := cluster.get(op["key"])) and int(value)


def mosquitto(op: Operation) -> object:
    """A retained message is the value. A read ends with a message to itself, which the broker sends after that one."""
    client, values = import_module("paho.mqtt.client").Client(f"c{op['id']}"), {}
    client.on_message = lambda _client, _data, message: values.update({message.topic: message.payload.decode()})
    client.connect(op["node"])
    key, end = f"key/{op['key']}", f"end/{op['id']}"
    client.subscribe([(key, 0), (end, 0)])
    if op["f"] == "write":
        client.publish(key, op["value"], retain=True)
    client.publish(end, "")
    while end not in values:
        if client.loop():
            raise OSError("the connection is closed")
    return values.get(key)


def nats(op: Operation) -> object:
    """The last message of a JetStream subject is the value."""
    with create_connection((op["node"], 4222), timeout=3) as server:
        lines = server.makefile()
        server.sendall(b"SUB reply.%d 1\r\n" % op["id"])

        def call(subject: str, body: object) -> Any:
            text = json.dumps(body)
            server.sendall(f"PUB {subject} reply.{op['id']} {len(text)}\r\n{text}\r\n".encode())
            return next(json.loads(line) for line in lines if line.startswith("{"))

        # Only the request at start-up creates the stream, because NATS 2.9 can drop the reply to a repeated creation.
        if op["id"] == 0 and "error" in call("$JS.API.STREAM.CREATE.keys", {"name": "keys", "subjects": ["key.*"], "num_replicas": 3}):
            raise Rejected("the stream is not available")
        subject = f"key.{op['key']}"
        reply = call(subject, op["value"]) if op["f"] == "write" else call("$JS.API.STREAM.MSG.GET.keys", {"last_by_subj": subject})
        if "error" in reply and reply["error"].get("err_code") != 10037:  # 10037: the subject has no message
            raise OSError(reply)
        return int(base64.b64decode(reply["message"]["data"])) if "message" in reply else None


def zookeeper(op: Operation) -> object:
    """A read follows a write, so that it cannot be stale."""
    client = import_module("kazoo.client").KazooClient(op["node"], timeout=3)
    client.start(timeout=3)
    try:
        client.ensure_path(path := f"/{op['key']}")
        if op["f"] == "write":
            return client.set(path, b"%d" % op["value"]) and None
        client.set("/", b"")
        return client.get(path)[0].decode() or None
    finally:
        client.stop()


def mariadb(op: Operation) -> object:
    with import_module("pymysql").connect(host=op["node"], database="test", autocommit=True) as server, server.cursor() as sql:
        if op["f"] == "write":
            return sql.execute("replace into registers values (%(key)s, %(value)s)", op)
        return sql.fetchone()[0] if sql.execute("select value from registers where id = %(key)s", op) else None


def micro_operation(sql: Any, function: str, key: int, value: object) -> list[object]:
    if function == "append":
        sql.execute("insert into lists values (%s, %s) on conflict (id) do update set list = lists.list || excluded.list", [key, [value]])
        return [function, key, value]
    sql.execute("select list from lists where id = %s", [key])
    return [function, key, (sql.fetchone() or [[]])[0]]


def postgres(op: Operation) -> object:
    """A transaction that is aborted for a conflict is tried again."""
    library = import_module("psycopg2")
    try:
        server = library.connect(host=op["node"], dbname="postgres", connect_timeout=3, sslmode="disable", gssencmode="disable")
    except library.Error as error:
        raise Rejected(error) from error
    server.isolation_level = "SERIALIZABLE"
    with closing(server):
        for _ in range(20):
            with suppress(library.extensions.TransactionRollbackError), server, server.cursor() as sql:
                return [micro_operation(sql, *part) for part in op["value"]]
    raise Rejected("too many conflicts")


@cache
def replica_set() -> Any:
    library, hosts = import_module("pymongo"), ["mongo1", "mongo2", "mongo3"]
    members = [{"_id": number, "host": host} for number, host in enumerate(hosts)]
    time.sleep(2)
    settings = {"electionTimeoutMillis": 1000, "heartbeatIntervalMillis": 300}
    library.MongoClient(hosts[0], directConnection=True).admin.command("replSetInitiate", {"_id": "set", "members": members, "settings": settings})
    return library.MongoClient(hosts, replicaSet="set", w="majority", readConcernLevel="linearizable", heartbeatFrequencyMS=500).test


def mongodb(op: Operation) -> object:
    if op["f"] == "write":
        return replica_set().registers.replace_one({"_id": op["key"]}, {"value": op["value"]}, upsert=True).acknowledged
    return (replica_set().registers.find_one({"_id": op["key"]}) or {}).get("value")


consumer = threading.Lock()


def rabbitmq(op: Operation) -> object:
    """A durable queue is a list. A read takes all messages without acknowledging them, so only one may run at a time."""
    library, queue = import_module("pika"), f"list{op['key']}"
    with consumer, library.BlockingConnection(library.ConnectionParameters(op["node"], socket_timeout=1)) as server:
        channel = server.channel()
        channel.queue_declare(queue, durable=True)
        if op["f"] == "read":
            return [int(body) for body in iter(lambda: channel.basic_get(queue)[2], None)]
        channel.confirm_delivery()
        return channel.basic_publish("", queue, str(op["value"]), library.BasicProperties(delivery_mode=2))


def perform(op: Operation) -> object:
    """Each library has its own errors. After any of them, the outcome is unknown."""
    function: Callable[[Operation], object] = globals()[sys.argv[1]]
    try:
        return function(op)
    except Rejected:
        raise
    except Exception as error:
        raise OSError(repr(error)) from error


if sys.argv[1] == "mongodb":
    replica_set()
# The stream must exist before the faults, because electing its first leader takes longer than an operation may.
while sys.argv[1] == "nats":
    time.sleep(1)
    with suppress(Rejected, OSError):
        perform({"id": 0, "node": "nats1", "f": "read", "key": 0})
        break
serve(perform)
