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

/// Runs `doctor` and then a node with the same flags, and checks that both accept them or both refuse them.
fn assert_doctor_agrees(home: &Home, folder: &str, flags: &str, starts: bool) {
    let port = |flag: &str| if flags.contains(flag) { String::new() } else { format!("{flag} 0") };
    let flags = format!("{flags} {} {} {}", port("--listen"), port("--resp"), port("--http"));
    let doctor = finish(&mut home.command(folder, &format!("doctor --discovery off {flags}")));
    // Other checks depend on the machine.
    let is_about_settings = |line: &&str| {
        let checks = ["secret", "settings", "password", "data"];
        checks.iter().any(|check| line.starts_with(&format!("FAIL  {check}")))
    };
    let failure = doctor.stdout.lines().find(is_about_settings);
    assert_eq!(failure.is_none(), starts, "{flags}: {}{}", doctor.stdout, doctor.stderr);
    let node = format!("node --discovery off {flags}");
    if starts {
        // The node records its secret shortly after its banner, and later checks read that.
        let (_running, data) =
            (home.start(folder, &node), home.folder(folder).join("quorumor-data"));
        eventually("its record", || data.join("cluster.blob").exists().then_some(()));
    } else {
        assert_eq!(doctor.status.code(), Some(1), "{flags}");
        assert!(!finish(&mut home.command(folder, &node)).status.success(), "{flags}");
    }
}

#[test]
fn doctor_accepts_the_settings_with_which_a_node_starts_and_no_others() {
    let home = Home::new();
    let port = crate::common::free_port();
    let same_port = format!("--resp {port} --http {port}");
    let refused = [
        "--wire-level 1",
        &same_port,
        "--ready-file .",
        "--ready-file new/",
        "--ready-file new --data new",
        "--listen 0.0.0.0:0",
        "--create --durability none",
        "--max-value 1TB",
        "--http-auth always",
    ];
    refused.iter().for_each(|flags| assert_doctor_agrees(&home, "refused", flags, false));

    // A second instance takes the first one's secret.
    assert_doctor_agrees(&home, "member", "--create --listen 127.0.0.1:0", true);
    assert_doctor_agrees(&home, "member", "--create --cluster other", false);
    let report =
        finish(&mut home.command("member", "doctor --instance 2 --http 0 --listen 127.0.0.1:0"));
    assert!(report.stdout.contains("joined.secret is valid"), "{}", report.stdout);
    // The last directory has a secret, so a plain start in another folder is a mistake.
    assert_doctor_agrees(&home, "elsewhere", "", false);

    // A member that has lost its secret runs only if it is told to run alone.
    assert!(finish(&mut home.command("lost", "keygen secret")).status.success());
    assert_doctor_agrees(&home, "lost", "--secret-file secret --listen 127.0.0.1:0", true);
    assert_doctor_agrees(&home, "lost", "", false);
    assert_doctor_agrees(&home, "lost", "--listen 127.0.0.1:0", true);
}

#[test]
fn a_member_is_retired_by_a_name_that_is_not_safe_in_a_url() {
    let ada = NodeProcess::start("ada", &[]);
    let peer = ada.listen.to_string();
    let other = NodeProcess::start_with("jörg & co", &[], &["--peer", &peer]);
    let run = |arguments: &[&str]| {
        finish(crate::common::quorumor().args(arguments).arg(format!("--http={}", ada.http)))
    };
    eventually("a member", || run(&["members"]).stdout.contains("jörg & co").then_some(()));
    drop(other);
    let leave_out = ["mode", "strong", "--dry-run", "--without", "jörg & co"];
    eventually("a possible switch", || run(&leave_out).status.success().then_some(()));
    let retired = run(&["retire", "jörg & co"]);
    assert!(retired.stdout.contains("is retired"), "{}", retired.stderr);
}
