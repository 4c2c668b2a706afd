//! FaceTwit for a class and for changing groups, and the dashboard's timeline, as processes.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::common::{eventually, finish, free_port, quorumor, succeed};
use crate::web::{Server, call, events, open};

fn start_class(flags: &str) -> (Server, String) {
    let server =
        Server::start(&std::env::temp_dir(), &format!("facetwit --class --page 0 {flags}"));
    let token = server.word_after("teacher#");
    (server, token)
}

fn open_room(address: SocketAddr) -> String {
    let (status, reply) = call(address, "POST /rooms", "", "Ada & Bo");
    assert_eq!(status, 200, "{reply}");
    reply["code"].as_str().expect("a code").to_owned()
}

fn overview(address: SocketAddr, base: &str) -> Value {
    events(address, &format!("{base}/events/64656d6f"), "overview").next().expect("an overview")
}

fn command(address: SocketAddr, base: &str, command: Value) -> (u16, Value) {
    call(address, &format!("POST {base}/command"), "", &command.to_string())
}

#[test]
fn rooms_are_bounded_and_only_the_teacher_manages_them() {
    let (server, token) = start_class("--rooms 2");
    let address = server.address;
    let [first, second] = [open_room(address), open_room(address)];
    let (status, refusal) = call(address, "POST /rooms", "", "late");
    assert!(status == 503 && refusal["text"].to_string().contains("All 2 rooms"), "{refusal}");
    assert_eq!(call(address, "POST /rooms", "", "a\u{1b}b").0, 400);
    for line in
        ["GET /teacher/rooms", &format!("POST /teacher/close/{first}"), "POST /teacher/reset/x"]
    {
        for wrong in ["", &first] {
            assert_eq!(call(address, line, wrong, "").0, 403, "{line}");
        }
    }
    let room = format!("/room/{first}");
    for line in ["GET {}/cluster/backup", "POST {}/cluster/leave", "POST {}/cluster/restore"] {
        assert_eq!(call(address, &line.replace("{}", &room), "", "").0, 404, "{line}");
    }

    let write = |room: &str, bytes: usize| {
        let body = json!({ "peer": "A", "key": "k", "value": "x".repeat(bytes) }).to_string();
        call(address, &format!("POST {room}/cluster/dashboard/write"), "", &body)
    };
    assert_eq!(write(&room, 1 << 20).0, 413);
    let accepted = (0..1000).take_while(|_| write(&room, 32 << 10).0 == 200).count();
    assert_eq!(accepted, 255);
    assert!(write(&room, 32 << 10).1["text"].to_string().contains("Ask the teacher"));
    assert_eq!(write(&room, 10).0, 200);
    assert_eq!(write(&format!("/room/{second}"), 32 << 10).0, 200);

    let streams: Vec<_> =
        (0..30).map(|_| open(address, &format!("GET {room}/events/61"), "", "")).collect();
    assert_eq!(streams.iter().filter(|(status, _)| *status == 429).count(), 6);
    let peers = |room: &str| overview(address, room)["peers"].clone();
    let untouched = peers(&format!("/room/{second}"));

    assert_eq!(call(address, &format!("POST /teacher/reset/{first}"), &token, "").0, 200);
    assert_eq!(write(&room, 32 << 10).0, 200);
    assert_eq!(call(address, &format!("POST /teacher/close/{first}"), &token, "").0, 200);
    assert_eq!(write(&room, 10).0, 404);
    assert_eq!(peers(&format!("/room/{second}")), untouched);
    assert_ne!(open_room(address), first);
    let (_, list) = call(address, "GET /teacher/rooms", &token, "");
    assert_eq!(
        [&list["rooms"][0]["room"]["number"], &list["rooms"][1]["room"]["code"]],
        [&json!(1), &json!(second)]
    );
}

#[test]
fn an_idle_room_is_closed_and_frees_its_sockets() {
    let (server, token) = start_class("--idle 2s");
    let files =
        || fs::read_dir(format!("/proc/{}/fd", server.child.id())).map_or(0, Iterator::count);
    let mut after = Vec::new();
    for _ in 0..2 {
        let room = format!("/room/{}", open_room(server.address));
        // A step that waits at a prompt must not keep its clusters.
        command(
            server.address,
            &room,
            json!({ "do": "step", "step": "layouts", "profile": "p", "paced": true }),
        );
        eventually("the prompt", || {
            overview(server.address, &room)["run"]["prompt"].as_object().map(drop)
        });
        let with_room = files();
        eventually("the room to close", || {
            (call(server.address, "GET /teacher/rooms", &token, "").1["rooms"] == json!([]))
                .then_some(())
        });
        after.push(eventually("six sockets less", || {
            Some(files()).filter(|now| now + 6 <= with_room || with_room == 0)
        }));
    }
    assert!(after[1] <= after[0] + 2, "{after:?}");
}

#[test]
fn a_step_waits_for_each_answer_once_and_another_may_replace_it() {
    let server = Server::start(&std::env::temp_dir(), "facetwit --page 0 --http 0");
    let send = |it| command(server.address, "", it).0;
    let run = || overview(server.address, "")["run"].clone();
    let prompt =
        || eventually("a prompt", || Some(run()["prompt"].clone()).filter(Value::is_object));
    assert_eq!(
        send(json!({ "do": "step", "step": "concurrent", "profile": "p", "paced": true })),
        200
    );
    let turn = prompt()["turn"].clone();
    assert_eq!(send(json!({ "do": "next", "turn": turn })), 400);
    assert_eq!(send(json!({ "do": "next", "turn": turn, "choice": 3 })), 400);
    for _ in 0..2 {
        assert_eq!(send(json!({ "do": "next", "turn": turn, "choice": 1 })), 200);
    }
    assert_eq!(prompt()["text"], "Cut C off from the others.");
    // Without `paced`, as 0.2.0's page sent it, a step runs to its end.
    assert_eq!(send(json!({ "do": "step", "step": "stale", "profile": "p" })), 200);
    let ended = eventually("the end", || Some(run()).filter(|run| run["running"] == false));
    assert!(ended["lines"].to_string().contains("That read was stale"), "{ended}");
}

#[test]
fn a_step_reports_every_comment_that_it_writes() {
    let server = Server::start(&std::env::temp_dir(), "facetwit --page 0 --http 0");
    for step in ["primary", "catch-up", "flip-flop"] {
        // By their random ids, since every voter notes them.
        let mut written = BTreeSet::new();
        let mut listen = || {
            let noted =
                call(server.address, "GET /cluster/dashboard/timeline", "", "").1.to_string();
            let start = format!("SET facetwit:comment:{step} ");
            written.extend(
                noted.split(&start).skip(1).map(|it| it.split(',').next().map(str::to_owned)),
            );
        };
        listen();
        command(server.address, "", json!({ "do": "step", "step": step, "profile": step }));
        let report = eventually("the step's end", || {
            let run = overview(server.address, "")["run"].clone();
            listen();
            (run["running"] == false).then(|| run["lines"].to_string())
        });
        assert!(report.contains("conclusion"), "{report}");
        assert_eq!(written.len(), report.matches(" accepts “").count(), "{report}");
    }
}

/// Starts one laptop's FaceTwit in its folder, always with the same flags.
fn laptop(folder: &Path, name: &str, peer: Option<&Server>) -> Server {
    let peer = peer.map(|it| format!(" --peer {}", it.word_after("UDP "))).unwrap_or_default();
    let flags = "facetwit --page 0 --http 0 --listen 127.0.0.1:0 --allow-faults --secret-file ../class.secret";
    fs::create_dir_all(folder.join(name)).expect("a folder");
    Server::start(&folder.join(name), &format!("{flags} --name {name}{peer}"))
}

#[test]
fn a_new_secret_starts_a_clean_lesson_and_the_old_one_finds_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, secret) = (folder.path(), folder.path().join("class.secret"));
    let comment = |at: &Server, text: &str| {
        let peers = overview(at.address, "")["peers"].clone();
        let own = peers.as_array().unwrap().iter().find(|peer| peer["local"] == true).unwrap();
        command(
            at.address,
            "",
            json!({ "do": "comment", "peer": own["id"], "profile": "demo", "author": "a", "text": text }),
        )
    };
    let group = |other: &str| {
        let first = laptop(folder, "A", None);
        let second = laptop(folder, other, Some(&first));
        eventually("the other laptop", || {
            (overview(first.address, "")["peers"][1]["presence"] == "up").then_some(())
        });
        [first, second]
    };
    let lesson = |others: [&str; 2]| {
        let [first, second] = group(others[0]);
        let third = laptop(folder, others[1], Some(&first));
        eventually("the third laptop", || {
            (overview(first.address, "")["peers"][2]["presence"] == "up").then_some(())
        });
        [first, second, third]
    };
    succeed(quorumor().arg("keygen").arg(&secret));
    let old = lesson(["B", "C"]);
    eventually("strong mode", || {
        (command(old[0].address, "", json!({ "do": "mode", "mode": "strong" })).0 == 200)
            .then_some(())
    });
    assert_eq!(comment(&old[0], "last week").0, 200);
    eventually("the record of the group", || {
        let record = fs::read(folder.join("A/quorumor-data/cluster.blob")).ok()?;
        record.windows(9).any(|it| it == b"has_data\xc3").then_some(())
    });
    drop(old);

    fs::rename(&secret, folder.join("old.secret")).unwrap();
    succeed(quorumor().arg("keygen").arg(&secret));
    let new = group("D");
    let seen = overview(new[0].address, "");
    assert_eq!(
        (&seen["mode"], seen["peers"].as_array().unwrap().len()),
        (&json!("eventual"), 2),
        "{seen}"
    );
    assert_eq!(comment(&new[0], "this week").0, 200);
    eventually("the line", || {
        new[0].output().contains("this one uses quorumor-data-2").then_some(())
    });
    drop(new);

    // A gap in the numbers hides nothing.
    let (first, aside) = (folder.join("A/quorumor-data"), folder.join("aside"));
    fs::rename(&first, &aside).unwrap();
    assert_eq!(laptop(folder, "A", None).word_after("data in "), "quorumor-data-2");
    fs::rename(aside, first).unwrap();

    fs::rename(folder.join("old.secret"), &secret).unwrap();
    let again = lesson(["B", "C"]);
    let mut reads = events(again[0].address, "/events/64656d6f", "read");
    assert!(reads.any(|read| read["comment"]["text"] == "last week"));
}

#[test]
fn a_peer_that_joins_keeps_its_name_and_brings_no_older_data() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for secret in ["class.secret", "other.secret"] {
        succeed(quorumor().arg("keygen").arg(folder.join(secret)));
    }
    // An invitation needs the member's port for TCP too, where the system's choice for UDP may be taken.
    let inviter = format!("--listen 127.0.0.1:{} --secret-file class.secret --data A", free_port());
    let inviter = Server::start(folder, &format!("facetwit --page 0 --http 0 {inviter}"));
    let flags = "facetwit --page 0 --http 0 --listen 127.0.0.1:0";
    // Like a directory of 0.2.0, this one does not say whose it is.
    drop(Server::start(folder, &format!("{flags} --secret-file other.secret")));
    let _ = fs::remove_file(folder.join("quorumor-data/cluster.blob"));
    let http = inviter.word_after("dashboard  http://");
    let mut invite = quorumor();
    invite.args(["invite", "--http", http.trim_end_matches('/')]).stdout(Stdio::piped());
    let mut invite = invite.spawn().unwrap();
    let mut lines = BufReader::new(invite.stdout.take().unwrap()).lines().map_while(Result::ok);
    let code = lines
        .find_map(|line| Some(line.split_once("enter the code ")?.1.split(' ').next()?.to_owned()))
        .unwrap();
    for more in
        [format!(" --join {code} --name B\"é --peer {}", inviter.word_after("UDP ")), String::new()]
    {
        let joined = Server::start(folder, &format!("{flags}{more}"));
        assert_eq!(joined.word_after("data in "), "quorumor-data-2");
        assert_eq!(joined.word_after("· peer "), "B\"é");
    }
    invite.wait().unwrap();
}

#[test]
fn a_node_keeps_the_name_that_it_was_created_with_unless_a_flag_overrides_it() {
    let folder = tempfile::tempdir().unwrap();
    let node = format!("node --resp 0 --http 0 --discovery off --listen 127.0.0.1:{}", free_port());
    for (flags, name) in [(" --create --name ada", "ada"), ("", "ada"), (" --name bo", "bo")] {
        let node = Server::start(folder.path(), &format!("{node}{flags}"));
        assert_eq!(call(node.address, "GET /status", "", "").1["name"], name);
    }
}

/// The notes of all peers, from the start of their recordings.
fn notes(address: SocketAddr, query: &str) -> Vec<Value> {
    let (_, reply) = call(address, &format!("GET /dashboard/timeline?{query}"), "", "");
    let peers = reply["peers"].as_array().unwrap_or_else(|| panic!("{reply}")).iter();
    peers.flat_map(|peer| peer["notes"].as_array().cloned().unwrap_or_default()).collect()
}

#[test]
fn the_timeline_has_the_messages_and_logs_of_both_modes_and_layouts() {
    for (flags, query) in [("", ""), (" --nodes 4 --shards 1", "shard=0")] {
        let dev = Server::start(&std::env::temp_dir(), &format!("dev --http 0{flags}"));
        let post = |path: &str, body: Value| {
            call(dev.address, &format!("POST {path}"), "", &body.to_string()).0
        };
        assert_eq!(call(dev.address, "GET /dashboard/timeline?x=y", "", "").0, 400);
        let written = |value: &str, kind: &str| {
            eventually(kind, || {
                let sent = notes(dev.address, query);
                post("/dashboard/write", json!({ "peer": "dev1", "key": "k", "value": value }));
                let has_arrived = |it: &Value| {
                    sent.iter()
                        .any(|note| note["from"].is_string() && note["identity"] == it["identity"])
                };
                let is_there = sent.iter().any(|note| note["kind"] == kind && has_arrived(note));
                (is_there && json!(sent).to_string().contains(&format!("SET k {value}")))
                    .then_some(())
            });
        };
        written("early", "push");
        eventually("the switch", || (post("/mode?to=strong", json!({})) == 200).then_some(()));
        for kind in ["proposal", "vote", "decision"] {
            written("late", kind);
        }
        assert!(
            notes(dev.address, query)
                .iter()
                .any(|note| note["position"]["log"]["is_primary"] == true)
        );
    }
}

#[test]
fn dev_prints_each_fault_once_and_in_words() {
    let dev = Server::start(&std::env::temp_dir(), "dev --http 0");
    let run = |words: &str| {
        finish(quorumor().args(words.split(' ')).env("QUORUMOR_HTTP", dev.address.to_string()))
    };
    eventually("the links", || run("link cut dev1 dev2").status.success().then_some(()));
    for words in ["link heal", "mode strong", "link stop dev3"] {
        eventually(words, || run(words).status.success().then_some(()));
    }
    let output = dev.output();
    let logged: Vec<_> = output.lines().filter_map(|line| Some(line.split_once("] ")?.1)).collect();
    let link = "the link between dev1 and dev2 is";
    assert_eq!(logged, [&format!("{link} cut"), &format!("{link} healed"), "dev3 is stopped"]);
    assert!(!run("status").stdout.contains("cell"));
}
