"""redis-py's Lock: held at one server, it is refused at the other until it is released."""

import redis
from support import CONSUMER, PATIENCE_SECONDS, PRODUCER, eventually

here = redis.from_url(PRODUCER).lock("py-lock", timeout=600)
there = redis.from_url(CONSUMER).lock("py-lock", timeout=600)

assert here.acquire(blocking=False)
eventually("the lock to show", there.locked)
assert not there.acquire(blocking=False)
assert here.extend(600)
here.release()

assert there.acquire(blocking_timeout=PATIENCE_SECONDS)
assert there.owned()
there.release()
eventually("the release", lambda: not here.locked())
