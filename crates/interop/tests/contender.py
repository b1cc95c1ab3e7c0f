"""Keeps asking for a majority lock as a new holder, and never releases it. See `it/redlock/node.rs`."""

import sys
import time

from redlock import MultipleRedlockException, Redlock

locks = Redlock([{"host": "127.0.0.1", "port": int(port)} for port in sys.argv[1:]], retry_count=1)
while True:
    try:
        lock = locks.lock("job", 600_000)
    except MultipleRedlockException:
        lock = None
    print("held" if lock else "refused", flush=True)
    time.sleep(0.1)
