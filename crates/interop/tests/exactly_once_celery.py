"""Runs jobs with Celery in its default settings, through a proxy. it/production/exactly_once.rs explains the orders."""

import collections
import itertools
import json
import os
import signal
import sys
import threading
import time

import celery

PAUSE = 0.05
PATIENCE = 60
# On a slow machine, the worker would fall ever further behind.
BACKLOG = 4
app = celery.Celery(broker=f"redis://:{os.environ['PASSWORD']}@127.0.0.1:{os.environ['PROXY_PORT']}")
reports, reporter = os.pipe()


@app.task(name="job")
def job(number):
    os.write(reporter, b"%d\n" % number)


def work(parent_pipe):
    def end_with_parent():
        os.read(parent_pipe, 1)
        os.killpg(0, signal.SIGKILL)

    os.setpgid(0, 0)
    os.dup2(2, 1)
    threading.Thread(target=end_with_parent, daemon=True).start()
    app.worker_main(["--quiet", "worker", "--concurrency=1"])


class Jobs:
    def __init__(self):
        self.added = 0
        self.runs = collections.Counter()
        threading.Thread(target=self.hear, daemon=True).start()

    def note(self, kind, text):
        self.findings.append({"kind": kind, "text": text})

    def hear(self):
        for line in os.fdopen(reports):
            self.times.append(time.monotonic())
            self.runs[int(line)] += 1

    def begin(self):
        self.first = self.added
        self.findings = []
        self.times = []
        self.goes_on = True
        self.producer = threading.Thread(target=self.produce, daemon=True)
        self.producer.start()

    def produce(self):
        while self.goes_on:
            try:
                if self.added < max(self.runs.copy(), default=0) + BACKLOG:
                    job.delay(self.added)
                    self.added += 1
            except celery.exceptions.OperationalError as error:
                self.note("error", repr(error))
            time.sleep(PAUSE)

    def await_job(self, number):
        deadline = time.monotonic() + PATIENCE
        while not self.runs[number]:
            assert time.monotonic() < deadline, f"job {number} does not run: {self.findings}"
            time.sleep(PAUSE)

    def end(self):
        self.goes_on = False
        self.producer.join(PATIENCE)
        self.await_job(self.added - 1)
        for number in range(self.first, self.added):
            if self.runs[number] != 1:
                self.note("duplicate" if self.runs[number] else "lost", f"job {number}")


reading_end, writing_end = os.pipe()
if os.fork() == 0:
    os.close(writing_end)
    work(reading_end)
    sys.exit()
jobs = Jobs()
for line in sys.stdin:
    order = json.loads(line)
    if order == "progress":
        jobs.await_job(jobs.added + 4)
    elif order == "end":
        jobs.end()
    else:
        jobs.begin()
    pause = max((later - earlier for earlier, later in itertools.pairwise(jobs.times)), default=0)
    print(json.dumps({"jobs": jobs.added - jobs.first, "findings": jobs.findings, "pause": pause}), flush=True)
