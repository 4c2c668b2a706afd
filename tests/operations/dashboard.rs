//! The dashboard's routes and `quorumor link`, on separate processes that see each other only over
//! their links. `tests/browser` drives the page itself.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::common::{Finished, NodeProcess, PATIENCE, Reply, eventually, finish, quorumor};

pub(crate) fn request(
    node: &NodeProcess,
    line: &str,
    headers: &str,
    body: &str,
) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(node.http).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("{line} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    stream.write_all((head + body).as_bytes()).unwrap();
    BufReader::new(stream)
}

pub(crate) fn response(node: &NodeProcess, line: &str, headers: &str, body: &str) -> (u16, String) {
    let mut text = String::new();
    request(node, line, headers, body).read_to_string(&mut text).unwrap();
    (text[9..12].parse().unwrap(), text)
}

pub(crate) fn post(node: &NodeProcess, path: &str, body: &Value) -> Value {
    let (status, text) =
        response(node, &format!("POST {path}"), "X-Quorumor: 1\r\n", &body.to_string());
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// The first view that passes the check.
pub(crate) fn view(node: &NodeProcess, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    let lines = request(node, "GET /dashboard/events", "", "").lines().map(Result::unwrap);
    let mut views =
        lines.filter_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
    eventually(what, || Some(views.next().expect("an open stream")).filter(&check))
}

fn column(view: &Value, list: &str, key: &str) -> Vec<Value> {
    view[list].as_array().unwrap().iter().map(|row| row[key].clone()).collect()
}

fn all_agree(view: &Value) -> bool {
    let digests = column(view, "peers", "digest");
    column(view, "peers", "state") == ["up"; 3]
        && digests.iter().all(|digest| digest.is_string() && *digest == digests[0])
}

fn link(node: &NodeProcess, arguments: &str) -> Finished {
    let http = node.http.to_string();
    finish(quorumor().arg("link").args(arguments.split_whitespace()).args(["--http", &http]))
}

pub(crate) fn linked(node: &NodeProcess, arguments: &str) -> String {
    let Finished { status, stdout, stderr } = link(node, arguments);
    assert!(status.success(), "link {arguments}: {stderr}");
    stdout
}

fn three(flags: &[&str]) -> [NodeProcess; 3] {
    let a = NodeProcess::start_with("a", &[], flags);
    let [b, c] = ["b", "c"].map(|name| NodeProcess::start_with(name, &[a.listen], flags));
    for node in [&a, &b, &c] {
        view(node, "a full mesh", |it| all_agree(it) && column(it, "links", "up") == [true; 3]);
    }
    [a, b, c]
}

#[test]
fn a_peer_is_cut_off_and_healed_from_another() {
    let [a, _b, c] = three(&["--allow-faults"]);
    let listed = linked(&a, "cut c");
    assert!(listed.contains("a - c  cut") && listed.contains("b - c  cut"), "{listed}");
    post(&a, "/dashboard/write", &json!({ "peer": "b", "key": "k", "value": "secret" }));
    assert_eq!(c.ask(&["SET", "k", "other"]), Reply::Simple("OK".into()));
    let apart = view(&a, "the write at a and b", |it| {
        it["spread"]["arrived_ms"].as_object().is_some_and(|arrived| arrived.len() == 2)
    });
    assert_eq!(column(&apart, "peers", "state"), ["up", "up", "unreachable"]);
    assert!(column(&apart, "alerts", "kind").contains(&json!("unreachable")), "{apart}");
    assert!(!apart.to_string().contains("secret"), "an open route shows a value");
    eventually("c to lose its links", || (c.status()["peers"] == json!([])).then_some(()));

    assert_eq!(linked(&a, "heal"), "no link faults\n");
    view(&a, "agreement", |it| {
        all_agree(it) && it["spread"]["arrived_ms"].as_object().unwrap().len() == 3
    });
    let (_, conflicts) = response(&a, "GET /dashboard/conflicts", "", "");
    assert!(conflicts.contains(r#""writer": "b""#) && conflicts.contains(r#""writer": "c""#));
}

#[test]
fn a_node_that_isolates_itself_can_heal() {
    let [a, b, _c] = three(&["--allow-faults"]);
    linked(&a, "set b c --latency 20ms --loss 1%");
    linked(&a, "cut a");
    eventually("a to lose its links", || (a.status()["peers"] == json!([])).then_some(()));
    assert_eq!(linked(&a, "heal"), "no link faults\n");
    assert_eq!(linked(&b, "list"), "no link faults\n");
}

#[test]
fn every_type_is_previewed_within_bounds() {
    let node = NodeProcess::start("a", &[]);
    let long = "é".repeat(4000);
    let cases: [(&[&str], &str, bool); 7] = [
        (&["SET", "text", "<b>"], "<b>", false),
        (&["SET", "long", &long], &long[..1024], true),
        (&["INCRBY", "count", "7"], "7", false),
        (&["HSET", "hash", "f", "v"], "f: v", false),
        (&["SADD", "set", "m"], "m", false),
        (&["ZADD", "zset", "1.5", "m"], "m: 1.5", false),
        (
            &["RPUSH", "list", "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10"],
            "0, 1, 2, 3, 4, 5, 6, 7, 8, 9",
            true,
        ),
    ];
    for (command, preview, truncated) in cases {
        node.ask(command);
        let found = post(&node, "/dashboard/inspect", &json!({ "key": command[1] }));
        let found = &found["peers"][0];
        assert_eq!((&found["preview"], &found["truncated"]), (&json!(preview), &json!(truncated)));
    }
}

#[test]
fn only_browsers_get_the_page_and_bad_requests_say_what_to_do() {
    let node = NodeProcess::start("a", &[]);
    assert!(response(&node, "GET /", "Accept: */*\r\n", "").1.contains("/health "));
    let (_, page) = response(&node, "GET /", "Accept: text/html,*/*;q=0.8\r\n", "");
    assert!(page.contains("text/html") && page.contains("script-src 'self'"), "{page}");

    let posted = "X-Quorumor: 1\r\n";
    for (line, headers, body, status, hint) in [
        ("POST /dashboard/write", "", "{}", 403, "X-Quorumor"),
        ("GET /dashboard/write", "", "", 405, "POST"),
        ("POST /dashboard/write", posted, "{}", 400, "missing field `peer`"),
        ("POST /dashboard/write", posted, r#"{"peer":"z","key":"k","value":""}"#, 404, "members"),
        ("POST /links", posted, r#"{"latency_ms":-1}"#, 400, "between 0 and 2000"),
        ("GET /dashboard/report", "", "", 404, "run the comparison"),
        ("GET /dashboard/assets/../../status", "", "", 404, "no such page"),
        ("GET /dashboard//dashboard/compare", "", "", 404, "no such page"),
        ("GET /dashboard//dashboard/write", "", "{}", 404, "no such page"),
    ] {
        let (got, text) = response(&node, line, headers, body);
        assert!(got == status && text.contains(hint), "{line}: {text}");
    }
    for (arguments, code, hint) in [
        ("cut a", 7, "--allow-faults"),
        ("heal", 7, "--allow-faults"),
        ("stop a", 7, "quorumor dev"),
        ("set --loss 0.5", 2, "10%"),
        ("set a", 2, "--latency"),
    ] {
        let Finished { status, stderr, .. } = link(&node, arguments);
        assert!(status.code() == Some(code) && stderr.contains(hint), "{arguments}: {stderr}");
    }
}

#[test]
fn a_strong_write_is_followed_from_a_non_voter() {
    let [a, _b, _c] = three(&[]);
    post(&a, "/mode?to=strong&voters=1", &json!({}));
    let one_voter =
        |it: &Value| column(it, "peers", "voter").iter().filter(|it| **it == true).count() == 1;
    let strong = view(&a, "one voter", |it| it["primary"].is_string() && one_voter(it));
    for peer in column(&strong, "peers", "id") {
        let id = post(&a, "/dashboard/write", &json!({ "peer": peer, "key": "k", "value": peer }))
            ["spread"]
            .clone();
        view(&a, "the write everywhere", |it| {
            it["spread"]["id"] == id && it["spread"]["arrived_ms"].as_object().unwrap().len() == 3
        });
    }
}
