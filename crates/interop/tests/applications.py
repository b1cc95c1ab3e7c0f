"""Runs the Python code of docs/applications.md. it/compatibility/applications.rs explains the arguments and the variables."""

import functools
import os
import sys
import time

addresses = [("127.0.0.1", int(port)) for port in sys.argv[1:]]
strategy, counter = os.environ["STRATEGY"], os.environ["COUNTER"]
page = {"ONCE": os.environ["ONCE"]}
exec(os.environ["CODE"], page)
if strategy == "production":
    client = page["connect_production"](os.environ["HOST"], "shop")
else:
    client = page[f"connect_{strategy}"](addresses[0] if strategy == "primary" else addresses)


def count(number):
    try:
        return page["count"](client, counter, number)
    except Exception as error:
        print(f"{type(error).__name__}: {error}", flush=True)
        raise


def work():
    os.mkdir("inside")
    time.sleep(0.002)
    os.rmdir("inside")


for number in range(1, 20_000):
    if strategy == "locks":
        page["locked"](client, "shared", work)
    else:
        counted = page["retry"](functools.partial(count, number))
        assert counted == number, f"write {number} has counted {counted}"
    print("done", flush=True)
    time.sleep(0.02)
