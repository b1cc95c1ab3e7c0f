"""Uses redis-py during planned operations. Arguments: its name, a file, and the ports of the servers or Sentinels.

It sends all kinds of requests until the file exists, and then prints a report.
maintenance.rs judges that, and explains the variables of the environment."""

import collections
import json
import os
import socket
import sys
import threading
import time
import weakref

import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import Sentinel

TIMEOUT = 30
SCRIPT = "return redis.call('INCR', KEYS[1])"
# Each connection sends 20 requests in this time, in seconds.
ROUND = 0.05

stop, ports = sys.argv[2], [int(word) for word in sys.argv[3:]]
mode, connections = os.environ["MODE"], int(os.environ["CONNECTIONS"])
options = {} if os.environ["LISTENS"] == "true" else {"protocol": 2}
# The successful calls: when each ended, how long it took in milliseconds, and the number of its requests.
calls = []
errors, lost = collections.Counter(), []
# The sockets that have carried a worker's key, and for each worker the times of their first use.
known, connected = weakref.WeakSet(), collections.defaultdict(list)


class CountedSocket(socket.socket):
    """Notes the connections of the workers below the library, which stays unchanged."""

    def sendall(self, data, *flags):
        if self not in known and b"{redis-py:" in data:
            known.add(self)
            connected[threading.get_ident()].append(time.time() * 1000)
        return super().sendall(data, *flags)


def open_client():
    if mode == "cluster":
        return RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", port) for port in ports], **options)
    if mode == "sentinel":
        return Sentinel([("127.0.0.1", port) for port in ports], **options).master_for("mymaster")
    return redis.Redis("127.0.0.1", ports[0], **options)


def run(name, requests, call):
    """Returns whether a call of the application has succeeded. It stands for this number of requests."""
    began = time.perf_counter()
    try:
        call()
    except Exception as error:
        errors[f"{name}: {type(error).__name__} {str(error)[:80]}"] += 1
        return False
    if requests:
        calls.append({"at": time.time() * 1000, "took": (time.perf_counter() - began) * 1000, "requests": requests})
    return True


def batch(client, key, count, is_transaction):
    with client.pipeline(transaction=is_transaction) as pipeline:
        for _ in range(count):
            pipeline.incr(key)
        pipeline.execute()


def pop(client, key):
    assert client.blpop([key], timeout=2), "no element"


def work(client, number):
    key, count, due = f"{{redis-py:{number}}}", 0, began + ROUND * number / connections
    while not os.path.exists(stop):
        time.sleep(max(0, due - time.monotonic()))
        due += ROUND
        count += run("INCR", 1, lambda: client.incr(key))
        count += 12 * run("pipeline", 12, lambda: batch(client, key, 12, False))
        count += 2 * run("MULTI", 4, lambda: batch(client, key, 2, True))
        count += run("EVAL", 1, lambda: client.eval(SCRIPT, 1, key))
        if run("RPUSH", 1, lambda: client.rpush(f"{key}:queue", "element")):
            run("BLPOP", 1, lambda: pop(client, f"{key}:queue"))
    # The library may repeat a write whose reply was lost.
    lost.append(max(0, count - int(client.get(key) or 0)))


def wait(name, call):
    """Repeats a call that blocks, until it returns something."""
    results = []
    while not any(results):
        if not run(name, 0, lambda: results.append(call())):
            time.sleep(ROUND)


def start(target, *arguments):
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


socket.socket = CountedSocket
client, *clients = [open_client() for _ in range(1 + connections)]
subscription = client.pubsub(ignore_subscribe_messages=True)
subscription.subscribe("redis-py")
if mode != "plain":
    # Only the plain client connects a subscription again by default.
    subscription.connection.retry = redis.Redis().get_retry()
waiters = [
    start(wait, "subscription", lambda: subscription.get_message(timeout=1)),
    start(wait, "waiting BLPOP", lambda: client.blpop(["redis-py"], timeout=1)),
]
began = time.monotonic()
workers = [start(work, own, number) for number, own in enumerate(clients)]
print("writing", flush=True)
for worker in workers:
    worker.join()
ended = time.monotonic()
assert len(lost) == connections, f"a thread has failed: {errors}"
client.rpush("redis-py", "element")
while any(waiter.is_alive() for waiter in waiters) and time.monotonic() < ended + TIMEOUT:
    client.publish("redis-py", "hello")
    time.sleep(ROUND)
errors.update("a subscriber or a blocked client gets nothing" for waiter in waiters if waiter.is_alive())
print(json.dumps({"calls": calls, "connected": list(connected.values()), "errors": errors, "lost": sum(lost)}))
print("all is well")
