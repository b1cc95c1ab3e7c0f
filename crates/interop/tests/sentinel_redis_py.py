"""Tests redis-py with Sentinels during a failover. Arguments: a file, and the ports of the Sentinels.

It increments a key until the file exists. Like an application, it repeats failed writes, and leaves it to the library to
find the new primary. It prints one line after its first write, and more at the end."""

import os
import sys
import time

import redis
from redis.sentinel import Sentinel

TIMEOUT = 60

ports = [int(word) for word in sys.argv[2:]]
sentinel = Sentinel([("127.0.0.1", port) for port in ports], socket_timeout=1)
primary = sentinel.master_for("mymaster", socket_timeout=1)
deadline = time.monotonic() + TIMEOUT
last, errors = 0, 0
while not os.path.exists(sys.argv[1]):
    assert time.monotonic() < deadline, "timed out: the file does not exist"
    try:
        last = primary.incr("redis-py")
        if last == 1:
            print("writing", flush=True)
    except (redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError):
        errors += 1
replica = sentinel.slave_for("mymaster", socket_timeout=5)
while int(replica.get("redis-py") or 0) < last:
    assert time.monotonic() < deadline, "the replica has not caught up"
assert last > 10
print(f"{last} writes, {errors} failed and were repeated")
print("all is well")
