//! What `SENTINEL` and `CLUSTER` tell clients about the nodes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::thread;

use crate::common::fleet::{Fleet, command};
use crate::common::{Client, NodeProcess, Reply, eventually};
use crate::harness::Setup;

everywhere!(a_subscribed_pool_fails_over, clients_leave_a_node_that_is_cut_off);

/// Follows the master as Jedis' Sentinel pool does: it asks each sentinel once, subscribes there, and uses the
/// address that it heard last.
struct Pool(Arc<Mutex<Vec<SocketAddr>>>);

impl Pool {
    fn new(fleet: &Fleet) -> Self {
        let heard = Arc::new(Mutex::new(Vec::new()));
        for node in &fleet.nodes {
            eventually("the other sentinels", || {
                let others = node.ask(&["SENTINEL", "SENTINELS", "mymaster"]);
                matches!(others, Reply::List(others) if others.len() == 2).then_some(())
            });
            eventually("the node to name itself", || (master(node)? == node.resp).then_some(()));
            heard.lock().unwrap().push(node.resp);
            let (mut client, heard) = (node.client(), Arc::clone(&heard));
            client.ask(&["SUBSCRIBE", "+switch-master"]);
            thread::spawn(move || {
                while let Ok(message) = client.reply().map(Reply::text) {
                    let words: Vec<_> = message.split(' ').collect();
                    if let ["message", "+switch-master", "mymaster", _, _, host, port] = words[..] {
                        heard.lock().unwrap().push(format!("{host}:{port}").parse().unwrap());
                    }
                }
            });
        }
        Self(heard)
    }

    fn master(&self) -> SocketAddr {
        *self.0.lock().unwrap().last().unwrap()
    }

    /// Waits until the pool has left `old`, and writes at its new master.
    fn await_failover(&self, old: SocketAddr) {
        eventually("the pool to write at another node", || {
            let new = Some(self.master()).filter(|it| *it != old)?;
            let reply = Client::try_connect(new).ok()?.try_ask(&["SET", "k", "v"]).ok()?;
            (reply == Reply::Simple("OK".into())).then_some(())
        });
    }
}

fn master(node: &NodeProcess) -> Option<SocketAddr> {
    // A node disconnects its Sentinel clients when it stops naming itself.
    let ask = || node.client().try_ask(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]).ok();
    eventually("a reply", ask).text().replace(' ', ":").parse().ok()
}

/// In eventual mode the last node is still named, because the others' ports are closed.
fn a_subscribed_pool_fails_over(setup: Setup) {
    let mut fleet = setup.start(3, &[]);
    let pool = Pool::new(&fleet);
    for _ in 0..if setup.is_strong { 1 } else { 2 } {
        let old = pool.master();
        fleet.nodes.iter_mut().find(|it| it.resp == old).unwrap().kill();
        pool.await_failover(old);
    }
}

fn clients_leave_a_node_that_is_cut_off(setup: Setup) {
    let fleet = setup.start(3, &["--allow-faults"]);
    let (pool, lone) = (Pool::new(&fleet), &fleet.nodes[2]);
    let link = |action| {
        for peer in ["n0", "n1"] {
            let done = command(lone, &["link", action, "n2", peer]);
            assert!(done.status.success(), "{}", done.stderr);
        }
    };
    let mut connected = lone.client();
    connected.ask(&["PING"]);
    link("cut");
    eventually("the node to name no master", || master(lone).is_none().then_some(()));
    eventually("its client to be disconnected", || connected.try_ask(&["PING"]).err());
    pool.await_failover(lone.resp);
    assert!(lone.ask(&["SENTINEL", "MASTERS"]).text().contains("flags s_down,o_down,master"));
    assert!(lone.ask(&["SENTINEL", "CKQUORUM", "mymaster"]).text().starts_with("NOQUORUM"));
    if !setup.is_strong {
        assert_eq!(lone.ask(&["SET", "direct", "v"]).text(), "OK");
    }
    assert!(!pool.0.lock().unwrap()[3..].contains(&lone.resp), "it was announced");
    link("heal");
    eventually("the node to name itself again", || (master(lone)? == lone.resp).then_some(()));
}
