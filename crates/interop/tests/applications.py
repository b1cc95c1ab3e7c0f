"""Runs the Python code of docs/applications.md. it/applications.rs explains the arguments and the variables."""

import os
import sys
import time
import traceback

_, stop, *ports = sys.argv
addresses = [("127.0.0.1", int(port)) for port in ports]
strategy, counter = os.environ["STRATEGY"], os.environ["COUNTER"]
page = {"ONCE": os.environ["ONCE"]}
exec(os.environ["CODE"], page)
if strategy == "production":
    client = page["connect_production"](os.environ["HOST"], "shop")
else:
    client = page[f"connect_{strategy}"](addresses[0] if strategy == "primary" else addresses)


def note(line):
    with open(os.environ["LOG"], "a") as log:
        print(line, file=log)


def count(number):
    try:
        return page["count"](client, counter, number)
    except Exception as error:
        note(f"{type(error).__name__}: {error}")
        raise


def work():
    os.mkdir(os.environ["INSIDE"])
    time.sleep(0.002)
    os.rmdir(os.environ["INSIDE"])


def step(number):
    if strategy == "locks":
        page["locked"](client, "shared", work)
    else:
        counted = page["retry"](lambda: count(number))
        assert counted == number, f"write {number} has counted {counted}"
    note("done")


try:
    step(1)
    print("writing", flush=True)
    for number in range(2, 20_000):
        if os.path.exists(stop):
            break
        step(number)
        time.sleep(0.02)
except Exception:
    note(f"FATAL {traceback.format_exc()}")
    raise
print("all is well")
