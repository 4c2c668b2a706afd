//! Tests that `Request`, the public API of earlier releases, still gives the same replies to requests on keys: in
//! eventual mode, at a voter and at a non-voter.

use super::*;
use crate::protocol::command::operation::{End, Lists};
use crate::protocol::model::cell::{KEY_BYTES_MAX, RESERVED_PREFIX};

/// Returns a reply as text, without its stamps and dots.
fn summarize(reply: Reply) -> String {
    match reply {
        Reply::Written { changed, .. } => format!("Written {changed}"),
        Reply::Operated { answer, written: Some(_) } => format!("{answer:?} written"),
        Reply::Operated { answer, written: None } => format!("{answer:?}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn requests_on_keys_keep_their_replies() {
    let (moment, end) = (Moment::default(), End::Right);
    let (reserved, long) = ([RESERVED_PREFIX, b"x"].concat(), vec![b'k'; KEY_BYTES_MAX + 1]);
    let elements = &["x", "y"].map(Argument::from);
    let push = |key: &'static str| Request::Push { key: key.into(), elements, end, moment };
    let list = Lists::Push { key: "l".into(), elements: vec!["w".into()], end, present: false };
    let (create, length) = (Operation::Lists(list), Operation::Text(Text::Length("b".into())));
    // `Request::Push` checks this replica's own copy of the list, so strong mode refuses it, with `Later`.
    let refused_in_strong = Some("Refused(Later)");
    // Each request, its reply, and its reply in strong mode if that differs.
    let cases = [
        (Request::Set { key: b"a", value: b"1" }, "Written 0", None),
        (Request::Set { key: &reserved, value: b"1" }, "Reserved", None),
        (Request::Set { key: &long, value: b"1" }, "TooLarge", None),
        (Request::SetAll(&[(b"b", b"1"), (b"c", b"2"), (b"b", b"333")]), "Written 0", None),
        (Request::SetAll(&[(b"b", b"1"), (&reserved, b"2")]), "Reserved", None),
        (Request::SetAll(&[]), "Nothing", None),
        (Request::Operate { operation: &length, moment }, "Integer(3)", None),
        (Request::OperateInOrder { operation: &length, moment }, "Integer(3)", None),
        (Request::Delete(&[b"a", &reserved]), "Reserved", None),
        (Request::Delete(&[b"a", b"c", b"a", b"none"]), "Written 2", None),
        (Request::Delete(&[b"a", &long]), "Nothing", None),
        (push("l"), "Nothing", refused_in_strong),
        (Request::Operate { operation: &create, moment }, "Integer(1) written", None),
        (push("l"), "Integer(3) written", refused_in_strong),
        (push("b"), "Refused(WrongKind)", refused_in_strong),
    ];
    let when_full = [
        (Request::Set { key: b"a", value: b"1" }, "OutOfMemory", Some("Refused(OutOfMemory)")),
        (push("l"), "OutOfMemory", refused_in_strong),
        (Request::Delete(&[b"b"]), "Written 1", None),
    ];
    // Node 0 is a voter in strong mode, and node 3 is not.
    for (is_strong, node) in [(false, 0), (true, 0), (true, 3)] {
        let mut cluster =
            Cluster::new(4, if is_strong { strong_with_voters::<3> } else { default_config });
        cluster.write(node, "start", "1");
        for (number, (request, reply, in_strong)) in cases.iter().chain(&when_full).enumerate() {
            if number == cases.len() {
                cluster.step(node, |shard, _, _| shard.limit_memory(Some(1)));
            }
            let (token, expected) =
                (cluster.request(node, *request), in_strong.filter(|_| is_strong));
            let found = summarize(cluster.await_reply(token));
            assert_eq!(found, expected.unwrap_or(reply), "case {number} at {node}, {is_strong}");
        }
    }
}

#[test]
fn pending_requests_may_share_a_token() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "a", "1");
    let (operation, moment) = (&Operation::Text(Text::Length("a".into())), Moment::default());
    cluster.step(0, |shard, now, output| {
        let set = Request::Set { key: b"a", value: b"22" };
        for request in [Request::OperateInOrder { operation, moment }, set] {
            shard.handle(now, Input::Request(Token(7), request), output);
        }
    });
    cluster.advance(Duration::from_secs(1));
    // The harness keeps the last reply to a token.
    assert_eq!(summarize(cluster.await_reply(Token(7))), "Written 0");
}
