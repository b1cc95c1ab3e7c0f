"""Runs counters and job queues with redis-py in its default settings. it/production/exactly_once.rs explains the orders."""

import collections
import json
import os
import sys
import threading
import time

import redis

ADD = "redis.call('RPUSH', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[1])"
PAUSE = 0.02
PATIENCE = 60
findings = []


def note(kind, text):
    findings.append({"kind": kind, "text": text})


class Pair:
    """A producer and a consumer. They keep their connections from one fault to the next."""

    def __init__(self, host):
        self.host = host
        options = {"ssl": True, "ssl_ca_certs": os.environ["CA"], "password": os.environ["PASSWORD"]}
        self.producer = redis.Redis(host, **options)
        self.consumer = redis.Redis(host, **options)
        self.script = self.producer.register_script(ADD)
        self.ids = self.client_ids()

    def client_ids(self):
        return [self.producer.client_id(), self.consumer.client_id()]

    def begin(self, plan):
        self.counter = plan["counter"]
        self.queues = plan["queues"]
        self.pushed = []
        self.popped = collections.Counter()
        self.goes_on = True
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.produce, self.consume)]
        for thread in self.threads:
            thread.start()

    def add(self, job):
        queue = self.queues[0]
        if job % 4 == 0:
            self.producer.rpush(queue, job)
            return self.producer.incr(self.counter)
        if job % 4 == 1:
            return self.script([self.counter, queue], [job])
        return self.producer.pipeline(transaction=job % 4 == 2).rpush(queue, job).incr(self.counter).execute()[1]

    def produce(self):
        job = 0
        expected = 1
        while self.goes_on:
            job += 1
            try:
                count = self.add(job)
                self.pushed.append(job)
                if expected and count != expected:
                    note("duplicate" if count > expected else "lost", f"{self.counter} is {count} instead of {expected}")
                expected = count + 1
            except redis.RedisError as error:
                note("error", f"job {job} at {self.host}: {error!r}")
                expected = None
            time.sleep(PAUSE)
        self.producer.rpush(self.queues[0], "end")

    def consume(self):
        while True:
            try:
                reply = self.consumer.blpop(self.queues, 1)
            except redis.RedisError as error:
                note("error", f"BLPOP at {self.host}: {error!r}")
                time.sleep(PAUSE)
                continue
            if reply and reply[1] == b"end":
                return
            if reply:
                self.popped[int(reply[1])] += 1

    def end(self):
        self.goes_on = False
        for thread in self.threads:
            thread.join(PATIENCE)
            assert not thread.is_alive(), f"a client of {self.host} hangs: {findings}"
        for job in set(self.pushed) - set(self.popped):
            note("lost", f"job {job} of {self.queues[0]}")
        for job, times in self.popped.items():
            if times > 1:
                note("duplicate", f"job {job} of {self.queues[0]}")
        ids = self.client_ids()
        for _ in set(ids) - set(self.ids):
            note("closed", f"a connection to {self.host}")
        self.ids = ids


def await_progress(pairs):
    deadline = time.monotonic() + PATIENCE
    for pair, goal in [(pair, len(pair.pushed) + 4) for pair in pairs]:
        while len(pair.pushed) < goal:
            assert time.monotonic() < deadline, f"the clients of {pair.host} stand still: {findings}"
            time.sleep(PAUSE)


pairs = {}
for line in sys.stdin:
    order = json.loads(line)
    if order == "progress":
        await_progress(pairs.values())
    elif order == "end":
        for pair in pairs.values():
            pair.end()
    else:
        findings.clear()
        for index, plan in enumerate(order):
            if index not in pairs or pairs[index].host != plan["host"]:
                pairs[index] = Pair(plan["host"])
            pairs[index].begin(plan)
    print(json.dumps({"jobs": sum(len(pair.pushed) for pair in pairs.values()), "findings": findings}), flush=True)
