"""Tests redis-py with a cluster whose slots move and whose nodes fail. Arguments: a file, and the ports of the nodes.

It increments keys of many slots until the file exists and every key was written. It repeats failed writes, and reads all keys
at the end. It prints one line after its first write, and more at the end."""

import os
import sys
import time

import redis
from redis.cluster import ClusterNode, RedisCluster

TIMEOUT = 120
KEYS = 200

nodes = [ClusterNode("127.0.0.1", int(word)) for word in sys.argv[2:]]
# The library must not repeat a write whose reply was lost, because the server may have executed it already.
client = RedisCluster(startup_nodes=nodes, socket_timeout=2, require_full_coverage=False, cluster_error_retry_attempts=0)
deadline = time.monotonic() + TIMEOUT
counts, errors = [0] * KEYS, [0] * KEYS
turn = 0
while turn <= KEYS or not os.path.exists(sys.argv[1]):
    assert time.monotonic() < deadline, "timed out: the file does not exist"
    key = turn % KEYS
    try:
        client.incr(f"redis-py:{key}")
        counts[key] += 1
        if turn == 0:
            print("writing", flush=True)
        turn += 1
    except redis.RedisError:
        errors[key] += 1
for key in range(KEYS):
    value = int(client.get(f"redis-py:{key}") or 0)
    # The server may have executed failed writes, too.
    assert counts[key] <= value <= counts[key] + errors[key], (key, counts[key], value, errors[key])
print(f"{turn} writes, {sum(errors)} failed and were repeated")
print("all is well")
