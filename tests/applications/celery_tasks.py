"""Celery with Redis as broker and result backend; the worker uses the other server."""

import subprocess
import sys

from celery import Celery
from support import CONSUMER, PATIENCE_SECONDS, PRODUCER

# The worker imports this file.
url = f"{PRODUCER if __name__ == '__main__' else CONSUMER}/0"
app = Celery("celery_tasks", broker=url, backend=url)


@app.task
def add(x, y):
    return x + y


if __name__ == "__main__":
    arguments = ["-m", "celery", "-A", "celery_tasks", "worker", "--concurrency", "2"]
    worker = subprocess.Popen([sys.executable, *arguments])
    try:
        # The first task waits for the worker; the others have to wake it.
        assert add.delay(4, 4).get(timeout=PATIENCE_SECONDS) == 8
        results = [add.delay(n, n) for n in range(20)]
        sums = [result.get(timeout=PATIENCE_SECONDS) for result in results]
        assert sums == list(range(0, 40, 2)), sums
    finally:
        worker.terminate()
