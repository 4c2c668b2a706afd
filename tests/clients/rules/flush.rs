//! Flushes that are too large for one write, or take a long time.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::common::fleet::load;
use crate::common::{PATIENCE, Reply, eventually};
use crate::harness::Setup;

everywhere!(commands_after_a_long_flush_run_though_the_client_has_half_closed);

fn commands_after_a_long_flush_run_though_the_client_has_half_closed(setup: Setup) {
    let fleet = setup.start(1, &["--durability=always"]);
    for flush in ["FLUSHALL", "FLUSHALL ASYNC"] {
        load(&fleet.nodes[0], 0..if setup.is_strong { 2_000 } else { 150_000 });
        let mut stream = TcpStream::connect(fleet.nodes[0].resp).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "{flush}\r\nSET after 1\r\nDBSIZE\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        assert_eq!(replies, "+OK\r\n+OK\r\n:1\r\n", "{flush}");
    }
}

#[test]
fn an_eventual_flush_deletes_more_than_one_write_can_name() {
    for is_partitioned in [false, true] {
        let fleet = Setup { is_partitioned, is_strong: false }.start(2, &[]);
        let (mut client, padding) = (fleet.nodes[0].client(), "k".repeat(60_000));
        // 72 MB of names, all in one shard.
        for number in 0..1_200 {
            assert_eq!(client.ask(&["SET", &format!("{{a}}{number}{padding}"), "v"]).text(), "OK");
        }
        assert_eq!(client.ask(&["FLUSHALL"]).text(), "OK");
        for node in &fleet.nodes {
            eventually("no keys", || (node.ask(&["DBSIZE"]) == Reply::Integer(0)).then_some(()));
        }
    }
}
