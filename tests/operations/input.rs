//! Files as editors save them, and arguments as people type them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorumor::net::{Secret, load_profile};

use crate::common::{NodeProcess, finish, quorumor, succeed};

const COMPARE: &str =
    "compare --simulate --consistency Eventual --strategies Eager+Push --runs 1 --writes 100";
const DOCTOR: &str = "doctor --listen 0 --resp :0 --http localhost:0 --discovery off";

/// A temporary working directory that is also the home directory.
struct Home(tempfile::TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> String {
        let path = self.0.path().join(name);
        fs::write(&path, bytes).expect("a writable directory");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("our file");
        path.display().to_string()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorumor();
        command.args(line.split(' ')).current_dir(self.0.path()).env("HOME", self.0.path());
        command
    }

    fn expect(&self, line: &str, code: i32, phrase: &str) {
        let finished = finish(&mut self.command(line));
        let output = finished.stdout + &finished.stderr;
        assert_eq!(finished.status.code(), Some(code), "{line}: {output}");
        assert!(output.contains(phrase) && !output.contains('\x1b'), "{line}: {output}");
    }
}

fn encodings(text: &str) -> [Vec<u8>; 3] {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.into_bytes(),
    ]
}

#[test]
fn passwords_and_secrets_are_read_in_every_encoding() {
    let home = Home::new();
    let text = encodings("example\n").map(|file| (file, &b"example"[..]));
    let binary = [&b"\xff\xfea"[..], b"\xe4\0\r\nx"].map(|bytes| (bytes.to_vec(), bytes));
    for (file, password) in text.into_iter().chain(binary) {
        let node =
            NodeProcess::start_with("a", &[], &["--requirepass-file", &home.file("p", file)]);
        let mut client = node.client();
        let head = format!("*2\r\n$4\r\nAUTH\r\n${}\r\n", password.len());
        client.send(&[head.as_bytes(), password, b"\r\n"].concat());
        assert_eq!(client.reply().unwrap(), client.ask(&["SET", "k", "v"]), "both are OK");
    }
    let secret = Secret::generate().unwrap();
    for file in encodings(&(secret.to_text() + "\n")) {
        assert_eq!(Secret::read(home.file("s", file).as_ref()).unwrap(), secret);
    }
}

#[test]
fn profiles_are_read_whole_in_every_encoding() {
    let home = Home::new();
    let text = "description = 'Büro'\n[default]\nbandwidth = '100Mbps'\n";
    let latin1 = text.chars().map(|it| it as u8).collect();
    let long = ("#".repeat(1 << 20) + "\n" + text).into_bytes();
    let whole = encodings(text).into_iter().chain([long]).map(|file| (file, "Büro"));
    for (file, description) in whole.chain([(latin1, "B\u{fffd}ro")]) {
        let profile = load_profile(&home.file("p.TOML", file)).unwrap();
        assert_eq!(profile.description(), description);
        assert_eq!(profile.default_link().bandwidth.unwrap().get(), 12_500_000);
    }
}

#[test]
fn a_config_file_accepts_what_flags_accept() {
    let home = Home::new();
    let text = "listen = 0\nresp = ':0'\nhttp = 'localhost:0'\npeer = 'localhost:0'\n\
                discovery = false\nconsistency = 'Strong'\nvoters = '3'\ndata = '~/data'\n";
    for file in encodings(text) {
        home.file("c", file);
        home.expect("doctor --config=~/c", 0, &format!("{}/data", home.0.path().display()));
    }
    fs::create_dir_all(home.0.path().join("~/data")).unwrap();
    home.expect("doctor --config c --discovery OFF --durability Always", 0, " ~/data");
    home.file("c", b"\ndata = '\xfc'");
    home.expect("doctor --config c", 2, "not valid UTF-8; save it as UTF-8");
}

#[test]
fn doctor_fails_on_missing_and_oversized_files() {
    let home = Home::new();
    fs::File::create(home.file("big.toml", "")).unwrap().set_len(1 << 30).unwrap();
    for (flag, code) in [("config", 2), ("profile", 1), ("secret-file", 1), ("requirepass-file", 1)]
    {
        let doctor = DOCTOR.replace("--listen 0", "--listen 127.0.0.1:0");
        home.expect(&format!("{doctor} --{flag} big.toml"), code, "too large");
        home.expect(&format!("{doctor} --{flag} missing.toml"), code, "missing.toml");
    }
}

#[test]
fn a_port_alone_is_a_listen_address_but_not_a_peer() {
    let home = Home::new();
    home.expect(DOCTOR, 0, "127.0.0.1:0 (UDP)");
    for flag in ["peer", "advertise"] {
        home.expect(&format!("{DOCTOR} --{flag} 7510"), 2, "HOST:7510");
    }
}

#[test]
fn a_baseline_matches_another_spelling_of_the_path() {
    let home = Home::new();
    home.file("room.toml", "description = 'x'");
    let line = format!("{COMPARE} --values 1kb --profiles room.toml --json -");
    for file in encodings(&succeed(home.command(&line).args(["--nodes", "2, 3"]))) {
        home.file("b", file);
        let line = format!("{COMPARE} --values 1000 --nodes 3 --profiles ./room.toml --baseline b");
        home.expect(&line, 0, "1.00");
    }
}

#[test]
fn names_stay_text() {
    let home = Home::new();
    home.file("=1\x1b.toml", "description = 'x'");
    home.expect(&format!("{COMPARE} --nodes 2 --profiles =1\x1b.toml --csv -"), 0, ",'=1");
    home.expect(&format!("{DOCTOR} --profile \x1b.toml"), 1, "u{1b}");
    let node = NodeProcess::start("a,b=c", &[]);
    let mut client = redis::Client::open(format!("redis://{}", node.resp)).unwrap();
    let info: String = redis::cmd("INFO").query(&mut client).unwrap();
    assert!(info.contains("name:a%2Cb%3Dc"), "{info}");
}

#[test]
fn every_client_command_takes_the_address_last() {
    let (home, node) = (Home::new(), NodeProcess::start("a", &[]));
    let port = node.http.port();
    for command in
        ["status", "members", "mode", "mode Eventual", "orphans", "backup ~/b", "restore b"]
    {
        succeed(home.command(&format!("{command} {port}")).env("QUORUMOR_HTTP", "0"));
    }
    for command in ["retire b", "recover", "recover strong", "leave"] {
        home.expect(&format!("{command} :0"), 3, "127.0.0.1:0");
    }
    home.expect("mode strnog", 2, "eventual or strong");
}

#[test]
fn ambiguous_nodes_and_unusable_settings_are_refused() {
    let home = Home::new();
    home.expect("leave --http 127.0.0.1:0 localhost:0", 2, "either ADDR or --http");
    for (flag, said) in [("--name=", "it is empty"), ("--ready-file=no/x", "not a directory")] {
        home.expect(&format!("{DOCTOR} {flag}"), 1, said);
    }
}
