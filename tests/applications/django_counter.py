"""django-redis: workers at both servers count with `cache.incr`, which is a script."""

from concurrent.futures import ThreadPoolExecutor

from django.core.cache import caches
from django_site import configure
from support import RUN, at_once, eventually

WORKERS, INCREMENTS = 4, 200

configure("django_redis.cache.RedisCache")
key, names = f"hits:{RUN}", ["default", "other"]
caches["default"].set(key, 0, 600)
eventually("the counter", lambda: caches["other"].get(key) == 0)


def work(number):
    for _ in range(INCREMENTS):
        caches[names[number % 2]].incr(key)


list(ThreadPoolExecutor(WORKERS).map(work, range(WORKERS)))
at_once("stale reads", lambda: all(caches[it].get(key) == WORKERS * INCREMENTS for it in names))
assert 0 < caches["other"].ttl(key) <= 600
