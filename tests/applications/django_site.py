"""Django settings with one Redis cache on each server, in database 1."""

import django
from django.conf import settings
from support import CONSUMER, PRODUCER


def configure(**more):
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(
        SECRET_KEY="test",
        CACHES={
            "default": {"BACKEND": backend, "LOCATION": f"{PRODUCER}/1"},
            "other": {"BACKEND": backend, "LOCATION": f"{CONSUMER}/1"},
        },
        **more,
    )
    django.setup()
