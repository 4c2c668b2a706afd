"""Django settings with one Redis cache on each server, in database 1."""

import django
from django.conf import settings
from support import CONSUMER, HASH_TAG, PRODUCER


def configure(backend="django.core.cache.backends.redis.RedisCache", **more):
    cache = {
        "BACKEND": backend,
        "KEY_PREFIX": HASH_TAG or "",
    }
    settings.configure(
        SECRET_KEY="test",
        CACHES={
            "default": {**cache, "LOCATION": f"{PRODUCER}/1"},
            "other": {**cache, "LOCATION": f"{CONSUMER}/1"},
        },
        **more,
    )
    django.setup()
