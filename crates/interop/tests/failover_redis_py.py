"""Tests redis-py while servers fail and slots move. Arguments: `cluster` or `sentinel`, a file, and the ports to ask.

It increments its keys until the file exists and every key was written. Like an application, it repeats failed writes, and leaves it to
the library to find the new primary. It prints one line after its first write, and more at the end."""

import os
import sys
import time

import redis
from redis.cluster import ClusterNode, RedisCluster

mode, stop, *ports = sys.argv[1:]
KEYS = 200 if mode == "cluster" else 1
if mode == "cluster":
    nodes = [ClusterNode("127.0.0.1", int(port)) for port in ports]
    # The library must not repeat a write whose reply was lost, because the server may have executed it already.
    client = RedisCluster(startup_nodes=nodes, socket_timeout=2, require_full_coverage=False, cluster_error_retry_attempts=0)
    failures = redis.RedisError
else:
    sentinel = redis.Sentinel([("127.0.0.1", int(port)) for port in ports], socket_timeout=1)
    client = sentinel.master_for("mymaster", socket_timeout=1)
    failures = (redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError)

deadline = time.monotonic() + (120 if mode == "cluster" else 60)
counts, errors = [0] * KEYS, [0] * KEYS
turn = 0
while turn <= KEYS or not os.path.exists(stop):
    assert time.monotonic() < deadline, "timed out: the file does not exist"
    key = turn % KEYS
    try:
        last = client.incr(f"redis-py:{key}")
        counts[key] += 1
        if turn == 0:
            print("writing", flush=True)
        turn += 1
    except failures:
        errors[key] += 1

if mode == "cluster":
    for key in range(KEYS):
        value = int(client.get(f"redis-py:{key}") or 0)
        # The server may have executed failed writes, too.
        assert counts[key] <= value <= counts[key] + errors[key], (key, counts[key], value, errors[key])
else:
    replica = sentinel.slave_for("mymaster", socket_timeout=5)
    while int(replica.get("redis-py:0") or 0) < last:
        assert time.monotonic() < deadline, "the replica has not caught up"
    assert last > 10
print(f"{turn} writes, {sum(errors)} failed and were repeated")
print("all is well")
