//! What releases store beside plain data: typed values, `instance.blob` and `password.blob`.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::collections::BTreeMap;
use std::fs;

use futures_lite::future::block_on;
use quorumor::Db;
use serde::{Deserialize, Serialize};

use crate::common::fixtures::{releases_from, unpacked};
use crate::common::fleet::await_mode;
use crate::common::{NodeProcess, eventually};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Point,
    Circle(f64),
    Line(i8, i8),
    Group { parts: Vec<Shape>, tags: BTreeMap<String, Option<bool>> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Drawing {
    title: String,
    id: u64,
    shape: Shape,
}

/// A program of either release reads what the other has written.
#[test]
fn a_typed_value_keeps_its_bytes() {
    let parts = vec![Shape::Point, Shape::Circle(1.5), Shape::Line(-1, 2)];
    let tags = [("a".to_owned(), Some(true)), ("b".to_owned(), None)].into();
    let drawing =
        Drawing { title: "grüße".to_owned(), id: u64::MAX, shape: Shape::Group { parts, tags } };
    for data in releases_from("0.6.0").map(|it| unpacked(&format!("{it}/typed"))) {
        block_on(Box::pin(async {
            let db = Db::builder("typed").data_dir(data.path()).start().await.unwrap();
            assert_eq!(db.get_typed("drawing").await.unwrap().as_ref(), Some(&drawing));
            db.set_typed("again", &drawing).await.unwrap();
            assert_eq!(db.get("again").await.unwrap(), db.get("drawing").await.unwrap());
        }));
    }
}

/// The first instance starts last, because a start writes its file again.
#[test]
fn a_new_instance_takes_the_settings_of_a_released_one() {
    releases_from("0.6.0").for_each(|it| settings_are_taken(&format!("{it}/instance")));
}

fn settings_are_taken(fixture: &str) {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    fs::rename(unpacked(fixture).path(), &data).unwrap();
    let data = format!("--data={}", data.display());
    let second = NodeProcess::start_with("second", &[], &[&data, "--instance=2"]);
    let status = second.status();
    assert!(status["cluster"] == "class" && status["layout"]["shards"] == 2, "{status}");
    let rule = second.ask(&["CONFIG", "GET", "conditional-writes"]).text();
    assert_eq!(rule, "conditional-writes local");
    drop(second);
    // With one replica, it may have formed a cluster of its own by now.
    fs::remove_dir_all(folder.path().join("data-2")).unwrap();

    let flags = [&data, "--cluster=class", "--clock=hybrid", "--shards=2", "--replicas=1"];
    let first = NodeProcess::start_with("instance", &[], &flags);
    await_mode(&first, "eventual");
    eventually("its key", || (first.ask(&["GET", "string"]).text() == "v").then_some(()));
}

/// The fixture names its password file by a path through `/proc`, which leads into the folder of whoever reads it.
#[cfg(target_os = "linux")]
#[test]
fn a_released_directory_remembers_its_password() {
    use crate::common::{Launch, Reply, quorumor, succeed};

    for data in releases_from("0.12.0").map(|it| unpacked(&format!("{it}/password"))) {
        let flag = format!("--data={}", data.path().display());
        let mut node = NodeProcess::prepare(Launch::on_loopback("password", &[], &[&flag]));
        let file = node.folder().join("password.txt");
        succeed(quorumor().arg("keygen").arg(&file));
        fs::write(file, "sesame\n").unwrap();
        node.start_again(&[]);
        let mut client = node.client();
        let refusal = client.ask(&["GET", "string"]);
        assert!(matches!(&refusal, Reply::Error(why) if why.starts_with("NOAUTH")), "{refusal:?}");
        assert_eq!(client.ask(&["AUTH", "sesame"]).text(), "OK");
        assert_eq!(client.ask(&["GET", "string"]).text(), "v");
    }
}
