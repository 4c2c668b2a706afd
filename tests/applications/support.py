"""The two servers that a script uses, and waiting for replication between them."""

import os
import time

PRODUCER = f"redis://127.0.0.1:{os.environ['PRODUCER_PORT']}"
CONSUMER = f"redis://127.0.0.1:{os.environ['CONSUMER_PORT']}"
PATIENCE_SECONDS = 90


def eventually(what, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.02)
