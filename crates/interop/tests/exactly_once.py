"""Runs counters and job queues with redis-py in its default settings. it/production/exactly_once.rs explains the orders."""

import collections
import itertools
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
    """A producer, a consumer and a subscriber. They keep their connections from one fault to the next."""

    def __init__(self, host, channel):
        self.host = host
        options = {"ssl": True, "ssl_ca_certs": os.environ["CA"], "password": os.environ["PASSWORD"]}
        if "PROXY_PORT" in os.environ:
            options = {"port": int(os.environ["PROXY_PORT"]), "password": os.environ["PASSWORD"]}
        self.channel = channel
        self.subscriber = redis.Redis(host, **options).pubsub(ignore_subscribe_messages=True)
        self.subscriber.subscribe(channel)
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
        self.heard = set()
        self.times = {"job": [], "message": []}
        self.goes_on = True
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.produce, self.consume, self.listen)]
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
                self.producer.publish(self.channel, f"{self.counter} {job}")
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
                self.times["job"].append(time.monotonic())

    def listen(self):
        while self.goes_on:
            if message := self.subscriber.get_message(timeout=PAUSE):
                if message["data"] in self.heard:
                    note("duplicate", f"message {message['data']}")
                self.heard.add(message["data"])
                self.times["message"].append(time.monotonic())

    def pauses(self):
        return [later - earlier for times in self.times.values() for earlier, later in itertools.pairwise(times)]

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
    for pair, goal, heard in [(pair, len(pair.pushed) + 4, len(pair.heard) + 4) for pair in pairs]:
        while len(pair.pushed) < goal or len(pair.heard) < heard:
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
                pairs[index] = Pair(plan["host"], plan["counter"])
            pairs[index].begin(plan)
    jobs = sum(len(pair.pushed) for pair in pairs.values())
    pause = max((pause for pair in pairs.values() for pause in pair.pauses()), default=0)
    print(json.dumps({"jobs": jobs, "findings": findings, "pause": pause}), flush=True)
