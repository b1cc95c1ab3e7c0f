"""Runs jobs of a Python library, with its ordinary settings for one server.

Usage: plain_libraries.py LIBRARY JOBS STOP_FILE PRODUCER_PORT WORKER_PORT

It makes rounds of JOBS jobs until STOP_FILE exists. With EXPECTS_FAULTS, it repeats calls whose connection has broken.

The workers are processes of the library's own program. They import this file, and find their port in the environment.
"""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
import time

import redis

if __name__ == "__main__":
    os.environ.update(LIBRARY=sys.argv[1], STOP_FILE=sys.argv[3], PLAIN_PORT=sys.argv[4])
    import plain_libraries

    getattr(plain_libraries, "run_" + sys.argv[1])(sys.argv[5], int(sys.argv[2]))
    sys.exit()

LIBRARY, PORT = os.environ["LIBRARY"], int(os.environ["PLAIN_PORT"])
URL = f"redis://127.0.0.1:{PORT}/0"
EXPECTS_FAULTS = bool(os.environ["EXPECTS_FAULTS"])
RECORD = redis.Redis(port=PORT)


def patiently(call, *arguments):
    deadline = time.monotonic() + 50
    while True:
        try:
            return call(*arguments)
        except (redis.ConnectionError, redis.TimeoutError):
            if not EXPECTS_FAULTS or time.monotonic() > deadline:
                raise


def square(number):
    patiently(RECORD.sadd, "done", number)
    return number * number


if LIBRARY == "celery":
    import celery

    app = celery.Celery(broker=URL, backend=URL)
    task = app.task(name="square")(square)
elif LIBRARY == "dramatiq":
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    dramatiq.set_broker(RedisBroker(url=URL))

    @dramatiq.actor
    def task(number):
        square(number)
elif LIBRARY == "huey":
    import huey

    app = huey.RedisHuey(url=URL)
    task = app.task()(square)


@contextlib.contextmanager
def worker(port, *words):
    here = os.path.dirname(os.path.abspath(__file__))
    environment = dict(os.environ, PLAIN_PORT=port, PYTHONPATH=here, PYTHONDONTWRITEBYTECODE="1")
    process = subprocess.Popen([sys.executable, "-m", *words], env=environment, stdout=sys.stderr, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def await_that(what, holds):
    deadline = time.monotonic() + 50
    while not patiently(holds):
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.02)


def rounds(jobs):
    """Yields the numbers of each round's jobs, and prints the time that it took."""
    for first in itertools.count(0, jobs):
        began = time.monotonic()
        yield range(first, first + jobs)
        print("round", time.monotonic() - began, flush=True)
        if os.path.exists(os.environ["STOP_FILE"]):
            return


def run_queue(jobs, enqueue, result_of=None):
    for numbers in rounds(jobs):
        queued = [patiently(enqueue, number) for number in numbers]
        await_that("all jobs are done", lambda numbers=numbers: RECORD.scard("done") == numbers.stop)
        for number, job in zip(numbers, queued if result_of else [], strict=False):
            await_that(f"job {number} has its result", lambda job=job, number=number: result_of(job) == number * number)


def run_celery(port, jobs):
    with worker(port, "celery", "-A", "plain_libraries.app", "worker", "--concurrency", "2"):
        # get() waits for a message, which a failover can lose.
        run_queue(jobs, task.delay, lambda job: job.result if EXPECTS_FAULTS else job.get(timeout=50))


def run_rq(port, jobs):
    import rq

    queue = rq.Queue(connection=redis.Redis(port=PORT))
    with worker(port, "rq.cli", "worker", "--url", f"redis://127.0.0.1:{port}/0"):
        run_queue(jobs, lambda number: queue.enqueue(square, number), lambda job: job.return_value())


def run_dramatiq(port, jobs):
    with worker(port, "dramatiq", "plain_libraries", "--processes", "1", "--threads", "2"):
        run_queue(jobs, task.send)


def run_huey(port, jobs):
    with worker(port, "huey.bin.huey_consumer", "plain_libraries.app", "--workers", "2"):
        # The worker doesn't store a result again if its connection breaks.
        run_queue(jobs, task, None if EXPECTS_FAULTS else lambda job: job.get(preserve=True))


def run_django_redis(port, jobs):
    from django.conf import settings
    from django.core.cache import caches

    def at(port):
        return {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}/1"}

    settings.configure(CACHES={"default": at(PORT), "other": at(port)})
    one, other = caches["default"], caches["other"]

    def use_cache():
        values = {f"page:{number}": number for number in range(jobs)}
        other.clear()
        assert one.get_many(values) == {}
        one.set_many(values, timeout=600)
        assert other.get_many(values) == values and other.incr("page:1") == 2 and other.ttl("page:1") > 0
        assert set(other.iter_keys("page:*")) == set(other.keys("page:*")) == set(values)
        with one.lock("lock"):
            assert not other.lock("lock").acquire(blocking=False)
        assert other.delete_pattern("page:1*") > 0 and one.get("page:1") is None

    for _ in rounds(jobs):
        patiently(use_cache)


def run_limits(port, jobs):
    import limits

    storages = [limits.storage.storage_from_string(url) for url in (URL, f"redis://127.0.0.1:{port}/0")]
    users = itertools.count()

    def exhaust(strategy):
        limit, limiters = limits.RateLimitItemPerYear(jobs // 2), [strategy(storage) for storage in storages]
        user = str(next(users))
        allowed = [limiters[number % 2].hit(limit, user) for number in range(jobs)]
        assert allowed.count(True) == jobs // 2, (strategy, allowed)

    for _ in rounds(jobs):
        for strategy in limits.strategies.STRATEGIES.values():
            patiently(exhaust, strategy)
