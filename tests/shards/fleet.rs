//! A partitioned cluster on fixed loopback ports, so that nodes can restart.

use crate::common::{Client, Launch, NodeProcess, Reply, eventually, free_port};

pub(crate) struct Fleet {
    pub(crate) nodes: Vec<NodeProcess>,
    flags: Vec<String>,
}

impl Fleet {
    /// Starts `size` nodes named `n0`, `n1`, … with the same flags, and waits until all shards serve.
    pub(crate) fn start(size: usize, flags: &[&str]) -> Self {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let mut fleet = Self { nodes: Vec::new(), flags };
        (0..size).for_each(|_| fleet.add());
        fleet.await_serving();
        fleet
    }

    /// Starts one more node, which is told of all earlier ones.
    pub(crate) fn add(&mut self) {
        let name = format!("n{}", self.nodes.len());
        let own = |flag| format!("--{flag}=127.0.0.1:{}", free_port());
        let mut arguments = vec![own("listen"), own("resp"), own("http")];
        arguments.extend(self.nodes.iter().map(|node| format!("--peer={}", node.listen)));
        arguments.extend(self.flags.clone());
        let mut node = NodeProcess::prepare(Launch { name, arguments, ..Launch::default() });
        node.start_again(&[]);
        self.nodes.push(node);
    }

    /// Waits until every node reaches every shard.
    pub(crate) fn await_serving(&self) {
        for node in &self.nodes {
            eventually("all shards to serve", || {
                matches!(node.ask(&["DBSIZE"]), Reply::Integer(_)).then_some(())
            });
        }
    }
}

/// Sets `key:N` to `N` for each number, in pipelines.
pub(crate) fn load(node: &NodeProcess, numbers: std::ops::Range<usize>) {
    let mut client = Client::connect(node.resp);
    for chunk in numbers.collect::<Vec<_>>().chunks(500) {
        let requests: String = chunk.iter().map(|n| format!("SET key:{n} {n}\r\n")).collect();
        client.send(requests.as_bytes());
        for _ in chunk {
            let reply = client.reply().unwrap();
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        }
    }
}
