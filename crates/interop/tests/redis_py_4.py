"""Uses a server through redis-py 4, which parses many replies by their position.

Usage: python redis_py_4.py PORT
"""

import sys

import redis

client = redis.Redis(host="127.0.0.1", port=int(sys.argv[1]), decode_responses=True, socket_timeout=30)
names = [f"name:{number}" for number in range(5000)]
client.mset(dict.fromkeys(names, 1))
client.sadd("set", *names)
client.hset("hash", mapping=dict.fromkeys(names, 1))
assert set(client.scan_iter("name:*", count=100)) == set(names)
assert set(client.sscan_iter("set", count=100)) == set(names)
assert set(dict(client.hscan_iter("hash", count=100))) == set(names)

assert client.pipeline().incr("counter").get("counter").execute() == [1, "1"]
assert client.register_script("return redis.call('GET', KEYS[1])")(keys=["counter"]) == "1"
with client.lock("lock", timeout=60):
    assert not client.lock("lock").acquire(blocking=False)

client.xadd("stream", {"name": "value"}, id="1-1")
client.xgroup_create("stream", "readers", "0")
client.xreadgroup("readers", "alice", {"stream": ">"})
assert client.xinfo_stream("stream")["first-entry"] == ("1-1", {"name": "value"})
assert client.xpending("stream", "readers")["pending"] == 1

assert client.info()["db0"]["keys"] == len(names) + 4
assert client.client_info()["db"] == 0
assert client.acl_getuser("default")["enabled"]
assert client.memory_stats()["keys.count"] == len(names) + 4
assert client.command()["get"]["arity"] == 2
client.config_set("slowlog-log-slower-than", 0)
client.ping()
assert client.slowlog_get(1)[0]["command"] == b"PING"

listener = client.pubsub()
listener.subscribe("news")
assert listener.get_message(timeout=30)["type"] == "subscribe"
client.publish("news", "hello")
assert listener.get_message(timeout=30)["data"] == "hello"
print("all is well")
