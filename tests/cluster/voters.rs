//! What a switch says about the voters.

use crate::common::{NodeProcess, cluster, eventually, quorumor, succeed};

#[test]
fn a_voter_that_is_left_out_is_not_counted() {
    let mut nodes = cluster(3);
    let http = nodes[0].http.to_string();
    let mode =
        |line: &str| succeed(quorumor().arg("mode").args(line.split(' ')).args(["--http", &http]));
    assert!(mode("strong").contains("1 of 3 voters may fail"));
    mode("eventual");
    nodes[2].kill();
    eventually("the link to end", || {
        let peers = |node: &NodeProcess| node.status()["peers"].as_array().map(Vec::len);
        nodes[..2].iter().all(|node| peers(node) == Some(1)).then_some(())
    });
    let said = mode("strong --without node-2");
    let voters = said.split_once("Voters now").expect("the voters").1;
    assert!(!voters.contains("node-2") && !voters.contains("of 3"), "{said}");
    eventually("the log", || nodes[0].output().contains("0 of 2 voters may fail").then_some(()));
}
