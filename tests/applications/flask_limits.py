"""Flask-Limiter: two instances of an application, one on each server, share a limit."""

from flask import Flask
from flask_limiter import Limiter
from flask_limiter.util import get_remote_address
from limits import parse
from support import CONSUMER, PRODUCER, eventually


def instance(url):
    app = Flask(__name__)
    app.testing = True
    limiter = Limiter(get_remote_address, app=app, storage_uri=url)

    @app.route("/")
    @limiter.limit("5 per hour")
    def index():
        return "hello"

    return app.test_client(), limiter


(here, first), (there, second) = instance(PRODUCER), instance(CONSUMER)
assert [here.get("/").status_code for _ in range(3)] == [200] * 3
counter = parse("5 per hour").key_for("127.0.0.1", "index")
eventually("the count", lambda: second.storage.get(counter) == 3)
assert [there.get("/").status_code for _ in range(3)] == [200, 200, 429]
eventually("the count", lambda: first.storage.get(counter) == 6)
assert here.get("/").status_code == 429
