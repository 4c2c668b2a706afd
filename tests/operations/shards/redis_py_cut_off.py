"""redis-py's RedisCluster leaves a node that has lost its peers. Argument: that node's port."""

import sys
import time

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError

port = int(sys.argv[1])
client = RedisCluster("127.0.0.1", port)
key = next(key for key in map(str, range(999)) if client.get_node_from_key(key).port == port)
assert client.set(key, 1)
print("written", flush=True)
sys.stdin.readline()

deadline = time.monotonic() + 50
while client.get_node_from_key(key).port == port:
    assert time.monotonic() < deadline, "the client stays"
    try:
        client.get(key)
    except (RedisError, RedisClusterException):
        time.sleep(0.05)
