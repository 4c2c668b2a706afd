//! A cluster client's scripts, and the longest value.

use crate::common::needs::python;
use crate::common::succeed;
use crate::harness::Setup;

const REDIS_CLUSTER_LOCKS: &str = r#"
import sys, redis
cluster = redis.RedisCluster(host="127.0.0.1", port=int(sys.argv[1]))
for round in range(2):
    for number in range(60):
        lock = cluster.lock(f"lock:{number}", timeout=60)
        assert lock.acquire(blocking=False)
        lock.release()
    cluster.script_flush()
print("released")
"#;

#[test]
fn the_cluster_client_of_redis_py_releases_its_locks() {
    let fleet = Setup { is_partitioned: true, is_strong: true }.start(3, &[]);
    let port = fleet.nodes[0].resp.port().to_string();
    let said = succeed(python().args(["-c", REDIS_CLUSTER_LOCKS, &port]));
    assert_eq!(said.trim(), "released");
}

#[test]
fn the_longest_value_is_replicated() {
    let fleet = Setup { is_partitioned: false, is_strong: false }.start(2, &[]);
    let value = "v".repeat(quorumor::protocol::cell::VALUE_BYTES_MAX);
    let mut writer = fleet.nodes[0].client();
    assert_eq!(writer.ask(&["SET", "k", &value]).text(), "OK");
    assert_eq!(writer.ask(&["WAIT", "1", "20000"]).text(), "1");
    assert_eq!(fleet.nodes[1].ask(&["STRLEN", "k"]).text(), value.len().to_string());
}
