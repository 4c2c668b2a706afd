//! Requests that meet the start of a resync.

use super::*;
use crate::server::race_with_resync;

#[test]
fn no_request_sees_a_partial_store() {
    let mut wrong = Vec::new();
    for (request, reply) in [
        ("GET k", "$1"),
        ("STRLEN k", ":1"),
        ("DBSIZE", ":1"),
        ("KEYS *", "*1"),
        ("INCR k", ":6"),
        ("DEL k", ":1"),
        ("BLMOVE k other LEFT RIGHT 0.01", "-WRONGTYPE"),
    ] {
        for is_request_first in [false, true] {
            let heard = race_with_resync(is_request_first, |node| {
                let listener = open_at(node, Settings::default());
                let mut client = Client::to(&listener);
                client.says("CONFIG SET conditional-writes local", "+OK\r\n");
                move || {
                    let _open = listener;
                    client.send(format!("{request}\r\n")).line()
                }
            });
            if !heard.starts_with(reply) && !heard.starts_with("-LOADING ") {
                wrong.push((request, is_request_first, heard));
            }
        }
    }
    assert_eq!(wrong, []);
}
