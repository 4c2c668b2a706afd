//! Settings as people type them: each works, or is refused with its cause.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use crate::common::{Launch, NodeProcess, eventually, finish};
use crate::mistakes::Home;

/// The certificate is refused later, so that no node starts if the setting is accepted.
#[test]
fn a_setting_that_would_be_misread_is_refused() {
    let home = Home::new();
    for (key, value, cause) in [
        ("peer", "127.0.0.010", "leading zeros"),
        ("peer", "127.0.10:7400", "four numbers"),
        ("resp", "0x7f.0.0.1:0", "four numbers"),
        ("data", "$HOME/store", "not expanded"),
        ("data", "$home/store", "not expanded"),
        ("data", "%appdata%/store", "not expanded"),
        ("data", "store-$USER", "not expanded"),
        ("data", "${HOME}/store", "not expanded"),
        ("secret-file", "%APPDATA%/secret", "not expanded"),
        ("data", r"quorumor\temp\new", "single quotes"),
    ] {
        fs::write(home.folder("a").join("node.toml"), format!("{key} = \"{value}\"")).unwrap();
        // Only the file has escapes.
        let flag = (cause != "single quotes").then(|| format!("--{key} {value}"));
        for given in flag.into_iter().chain(["--config node.toml".to_owned()]) {
            let line = format!("node {given} --tls-cert-file missing --listen 127.0.0.1:0");
            let refused = finish(&mut home.command("a", &line));
            assert_eq!(refused.status.code(), Some(2), "{value}: {}", refused.stderr);
            assert!(refused.stderr.contains(cause), "{value}: {}", refused.stderr);
        }
    }
    assert_eq!(fs::read_dir(home.folder("a")).unwrap().count(), 1);
}

#[test]
fn an_empty_variable_does_not_hide_the_peers_of_the_file() {
    let ada = NodeProcess::start("ada", &[]);
    let config = ada.folder().join("bob.toml");
    fs::write(&config, format!("peer = '{}'", ada.listen)).unwrap();
    let launch = Launch::on_loopback("bob", &[], &["--config", config.to_str().unwrap()]);
    let environment = vec![("QUORUMOR_PEER".to_owned(), String::new())];
    let _bob = NodeProcess::launch(Launch { environment, ..launch });
    eventually("a link", || ada.status()["peers"].as_array()?.first().map(drop));
}

#[cfg(unix)]
#[test]
fn a_password_below_empty_lines_works_and_a_reload_names_what_it_does_not_apply() {
    let folder = tempfile::tempdir().unwrap();
    let (password, config) = (tempfile::NamedTempFile::new().unwrap(), folder.path().join("toml"));
    fs::write(&password, "\r\n \n two words\n").unwrap();
    let first = format!("requirepass-file = '{}'\nfanout = 2\n", password.path().display());
    fs::write(&config, format!("{first}max-clients = 50")).unwrap();
    let node = NodeProcess::start_with("ada", &[], &["--config", config.to_str().unwrap()]);
    assert_eq!(node.ask(&["AUTH", " two words"]), crate::common::Reply::Simple("OK".into()));

    let reload = |said: &str| {
        let printed = node.output().len();
        node.signal(rustix::process::Signal::HUP);
        eventually(said, || node.output()[printed..].contains(said).then_some(()));
    };
    fs::write(&config, format!("{first}max-memory = '1GB'")).unwrap();
    fs::write(&password, "another").unwrap();
    reload("a restart applies them: max-clients, max-memory, requirepass-file\n");
    for invalid in ["fanout =", "fanout = 'many'"] {
        fs::write(&config, invalid).unwrap();
        reload("the next start will fail");
    }
}
