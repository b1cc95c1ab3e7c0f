"""Passes the messages of a server to the parser of redis-py. The argument is a file with their bytes."""

import socket
import sys
import types

import redis
from redis._parsers import Encoder, _RESP3Parser

ours, theirs = socket.socketpair()
with open(sys.argv[1], "rb") as file:
    theirs.sendall(file.read())
theirs.close()
parser = _RESP3Parser(65536)
parser.on_connect(types.SimpleNamespace(_sock=ours, socket_timeout=10, encoder=Encoder("utf-8", "strict", False)))
seen = []
parser.set_node_moving_push_handler(seen.append)
parser.set_maintenance_push_handler(seen.append)
while True:
    try:
        parser.read_response(push_request=True)
    except redis.ConnectionError:
        break
names = {type(notification).__name__ for notification in seen}
expected = {
    "NodeMovingNotification",
    "NodeMigratingNotification",
    "NodeMigratedNotification",
    "NodeFailingOverNotification",
    "NodeFailedOverNotification",
    "OSSNodeMigratingNotification",
    "OSSNodeMigratedNotification",
}
assert names == expected, names ^ expected
assert len({notification.id for notification in seen}) == len(seen), "a sequence number came twice"
for notification in seen:
    name = type(notification).__name__
    if name == "NodeMovingNotification":
        assert notification.new_node_host == "127.0.0.2" and notification.new_node_port > 0, notification
    if name == "OSSNodeMigratingNotification":
        assert notification.slots == "1000-1999", notification
    if name == "OSSNodeMigratedNotification":
        [(source, [target])] = notification.nodes_to_slots_mapping.items()
        assert source not in target and list(target.values()) == ["1000-1999"], notification
print("all is well")
