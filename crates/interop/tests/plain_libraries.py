"""Runs jobs of a Python library, with its ordinary settings for one server.

Usage: plain_libraries.py LIBRARY PRODUCER_PORT WORKER_PORT [JOBS]

The workers are processes of the library's own program. They import this file, and find their port in the environment.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time

import redis

if __name__ == "__main__":
    os.environ.update(LIBRARY=sys.argv[1], PLAIN_PORT=sys.argv[2])
    import plain_libraries

    getattr(plain_libraries, "run_" + sys.argv[1])(sys.argv[3], int(sys.argv[4]) if len(sys.argv) > 4 else 20)
    sys.exit()

LIBRARY, PORT = os.environ["LIBRARY"], int(os.environ["PLAIN_PORT"])
URL = f"redis://127.0.0.1:{PORT}/0"


def square(number):
    redis.Redis(port=PORT).sadd("done:" + LIBRARY, number)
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
    process = subprocess.Popen([sys.executable, "-m", *words], env=environment, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def await_that(what, holds):
    deadline = time.monotonic() + 50
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.02)


def squares(jobs):
    return [number * number for number in range(jobs)]


def run_celery(port, jobs):
    with worker(port, "celery", "-A", "plain_libraries.app", "worker", "--concurrency", "2"):
        results = [task.delay(number) for number in range(jobs)]
        assert [result.get(timeout=50) for result in results] == squares(jobs)


def run_rq(port, jobs):
    import rq

    queue = rq.Queue(connection=redis.Redis(port=PORT))
    with worker(port, "rq.cli", "worker", "--url", f"redis://127.0.0.1:{port}/0"):
        queued = [queue.enqueue(square, number) for number in range(jobs)]
        await_that("all jobs are finished", lambda: all(job.get_status() == "finished" for job in queued))
        assert [job.return_value() for job in queued] == squares(jobs)


def run_dramatiq(port, jobs):
    with worker(port, "dramatiq", "plain_libraries", "--processes", "1", "--threads", "2"):
        for number in range(jobs):
            task.send(number)
        await_that("all jobs are done", lambda: redis.Redis(port=PORT).scard("done:dramatiq") == jobs)


def run_huey(port, jobs):
    with worker(port, "huey.bin.huey_consumer", "plain_libraries.app", "--workers", "2"):
        results = [task(number) for number in range(jobs)]
        assert [result.get(blocking=True, timeout=50) for result in results] == squares(jobs)


def run_django_redis(port, jobs):
    from django.conf import settings
    from django.core.cache import caches

    def at(port):
        return {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}/1"}

    settings.configure(CACHES={"default": at(PORT), "other": at(port)})
    one, other = caches["default"], caches["other"]
    values = {f"page:{number}": number for number in range(jobs)}
    one.set_many(values, timeout=600)
    assert other.get_many(values) == values and other.incr("page:1") == 2 and other.ttl("page:1") > 0
    assert sorted(other.iter_keys("page:*")) == sorted(other.keys("page:*")) == sorted(values)
    with one.lock("lock"):
        assert not other.lock("lock").acquire(blocking=False)
    assert other.delete_pattern("page:1*") > 0 and one.get("page:1") is None
    other.clear()
    assert one.get_many(values) == {}


def run_limits(port, jobs):
    import limits

    storages = [limits.storage.storage_from_string(url) for url in (URL, f"redis://127.0.0.1:{port}/0")]
    for strategy in limits.strategies.STRATEGIES.values():
        limit, limiters = limits.RateLimitItemPerYear(jobs // 2), [strategy(storage) for storage in storages]
        allowed = [limiters[number % 2].hit(limit, strategy.__name__) for number in range(jobs)]
        assert allowed.count(True) == jobs // 2, (strategy, allowed)
