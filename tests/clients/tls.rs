//! The Redis listener with TLS: real clients, client certificates, and files that cannot be used.

#![allow(clippy::unwrap_used, reason = "a helper that fails ends its test")]

use std::fs;
use std::process::Command;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use tempfile::TempDir;

use crate::common::needs::{node_js, python, tool};
use crate::common::{Launch, NodeProcess, Reply, eventually, finish, quorumor, succeed};
use crate::harness::Setup;

/// Arguments: the folder of the files, a port with TLS, and one that also requires a client certificate.
const REDIS_PY: &str = r#"
import sys, redis
folder, port, mutual = sys.argv[1:]
ca = {"ssl_ca_certs": f"{folder}/ca.crt", "retry": None}
client = redis.from_url(f"rediss://localhost:{port}", **ca)
large = bytes(range(256)) * 40_000
assert client.set("large", large)
pipeline = client.pipeline(transaction=False)
for _ in range(2_000):
    pipeline.incr("n")
assert pipeline.get("large").get("large").execute() == [*range(1, 2_001), large, large]
subscriber = client.pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=60)["type"] == "subscribe"
client.publish("news", "hello")
assert subscriber.get_message(timeout=60)["data"] == b"hello"

def connects(name):
    files = {"ssl_certfile": f"{folder}/{name}.crt", "ssl_keyfile": f"{folder}/{name}.key"}
    try:
        return redis.from_url(f"rediss://localhost:{mutual}", **ca, **(files if name else {})).ping()
    except redis.ConnectionError:
        return False

assert [connects(name) for name in (None, "stranger", "client")] == [False, False, True]
"#;

/// Arguments: the folder of the files, and the port.
const IOREDIS: &str = r#"
const assert = require("assert");
const Redis = require("ioredis");
const [folder, port] = process.argv.slice(-2);
const tls = { ca: require("fs").readFileSync(`${folder}/ca.crt`) };
const direct = new Redis(`rediss://localhost:${port}`, { tls });
const found = new Redis({
  sentinels: [{ host: "localhost", port: Number(port) }], name: "mymaster",
  tls, sentinelTLS: tls, enableTLSForSentinelMode: true,
});
// Node.js would exit with 0 if a promise never settled.
process.exitCode = 1;
(async () => {
  const value = "v".repeat(3_000_000);
  await direct.set("k", value);
  assert.ok((await found.get("k")) === value);
  assert.deepEqual(await Promise.all([direct.quit(), found.quit()]), ["OK", "OK"]);
  process.exitCode = 0;
})();
"#;

/// Arguments: the folder of the files, the port, and how often this has run before.
const CONCURRENT: &str = r#"
import sys, redis
from concurrent.futures import ThreadPoolExecutor
folder, port, earlier = sys.argv[1:]

def connect():
    return redis.from_url(f"rediss://localhost:{port}", ssl_ca_certs=f"{folder}/ca.crt", retry=None)

def work(number):
    client, large = connect(), bytes([number]) * 1_000_000
    assert client.set(f"large:{number}", large) and client.get(f"large:{number}") == large
    for _ in range(20):
        one, other = client.pipeline().incr("{n}1").incr("{n}2").execute()
        assert one == other and len(set(client.mget("{n}1", "{n}2"))) == 1
    client.publish("done", number)

subscriber = connect().pubsub()
subscriber.subscribe("done")
assert subscriber.get_message(timeout=60)["type"] == "subscribe"
list(ThreadPoolExecutor(8).map(work, range(8)))
assert {int(subscriber.get_message(timeout=60)["data"]) for _ in range(8)} == set(range(8))
assert int(connect().get("{n}1")) == 160 * (int(earlier) + 1)
assert connect().info()["threads"] == 4
"#;

/// Writes `ca.crt`, `server` and `client` certificates from it, and a self-signed `stranger`, each with its key.
fn certificates() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: String, pem: String| fs::write(folder.path().join(name), pem).unwrap();
    let (mut authority, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    write("ca.crt".into(), authority.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(authority, key);
    for name in ["server", "client", "stranger"] {
        let mut params = CertificateParams::new(["localhost".into(), "127.0.0.1".into()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let certificate = if name == "stranger" {
            params.self_signed(&key)
        } else {
            params.signed_by(&key, &issuer)
        };
        write(format!("{name}.crt"), certificate.unwrap().pem());
        write(format!("{name}.key"), key.serialize_pem());
    }
    folder
}

fn path(folder: &TempDir, name: &str) -> String {
    folder.path().join(name).display().to_string()
}

fn start(folder: &TempDir) -> NodeProcess {
    let (certificate, key) = (path(folder, "server.crt"), path(folder, "server.key"));
    NodeProcess::start_with("tls", &[], &["--tls-cert-file", &certificate, "--tls-key-file", &key])
}

/// A node that requires client certificates, set up by a file and the environment.
fn start_mutual(folder: &TempDir) -> NodeProcess {
    let (config, certificate, key) =
        (path(folder, "node.toml"), path(folder, "server.crt"), path(folder, "server.key"));
    let text = format!(
        "listen = 0\nresp = 0\nhttp = 0\ntls-cert-file = '{certificate}'\ntls-key-file = '{key}'"
    );
    fs::write(&config, text).unwrap();
    NodeProcess::launch(Launch {
        name: "mutual".into(),
        arguments: vec!["--config".into(), config],
        environment: vec![("QUORUMOR_TLS_CA_CERT_FILE".into(), path(folder, "ca.crt"))],
        ..Launch::default()
    })
}

#[test]
fn redis_py_connects_with_tls() {
    let folder = certificates();
    let nodes = [start(&folder), start_mutual(&folder)];
    let ports = nodes.each_ref().map(|node| node.resp.port().to_string());
    succeed(python().args(["-c", REDIS_PY]).arg(folder.path()).args(ports));
}

fn four_threads_serve_tls_with_a_member_off_and_after_a_restart(setup: Setup) {
    let (folder, mut fleet) = (certificates(), setup.start(3, &["--threads=4"]));
    let (certificate, key) = (path(&folder, "server.crt"), path(&folder, "server.key"));
    let run = |node: &NodeProcess, earlier: &str| {
        node.await_ready();
        succeed(
            python()
                .args(["-c", CONCURRENT])
                .arg(folder.path())
                .args([&node.resp.port().to_string(), earlier]),
        );
    };
    fleet.nodes[0].end();
    fleet.nodes[0].start_again(&["--tls-cert-file", &certificate, "--tls-key-file", &key]);
    run(&fleet.nodes[0], "0");
    fleet.nodes[2].kill();
    run(&fleet.nodes[0], "1");
}

everywhere!(four_threads_serve_tls_with_a_member_off_and_after_a_restart);

#[test]
fn ioredis_connects_with_tls() {
    let folder = certificates();
    let node = start(&folder);
    let mut command = node_js();
    command.args(["-e", IOREDIS, "--"]).arg(folder.path()).arg(node.resp.port().to_string());
    succeed(&mut command);
}

#[test]
fn a_plain_client_is_told_to_use_tls_and_the_cli_still_works() {
    let node = start(&certificates());
    let reply = node.ask(&["PING"]);
    assert!(matches!(&reply, Reply::Error(text) if text.contains("requires TLS")), "{reply:?}");
    eventually("the line", || node.output().contains("redis-cli --tls").then_some(()));
    succeed(quorumor().args(["status", &node.http.to_string()]));
}

#[test]
fn unusable_files_are_named_by_node_dev_and_doctor() {
    let folder = certificates();
    fs::write(folder.path().join("binary"), [0x30, 0x82, 0xff, 0x80]).unwrap();
    let files = |certificate, key| format!("--tls-cert-file {certificate} --tls-key-file {key}");
    for (flags, expected) in [
        ("--tls-cert-file server.crt".to_owned(), "needs both"),
        ("--tls-ca-cert-file ca.crt".to_owned(), "needs both"),
        (files("missing", "server.key"), "missing as the TLS certificate"),
        (files("binary", "server.key"), "convert it to PEM"),
        (files("server.key", "server.crt"), "BEGIN CERTIFICATE"),
        (files("server.crt", "server.crt"), "expected a private key"),
        (files("server.crt", "client.key"), "does not match"),
        (files("server.crt", "server.key") + " --tls-ca-cert-file client.key", "TLS client CA"),
    ] {
        let ports = "--listen 0 --resp 0 --http 0 --discovery off";
        for command in [format!("node {ports}"), "dev".to_owned(), format!("doctor {ports}")] {
            let arguments = command.split(' ').chain(flags.split(' '));
            let ended = finish(quorumor().args(arguments).current_dir(folder.path()));
            let said = ended.stdout + &ended.stderr;
            assert!(
                !ended.status.success() && said.contains(expected),
                "{command} {flags}: {said}"
            );
        }
    }
}

/// SIGHUP never stops a node. It loads renewed files, and keeps the old ones if the new are broken.
#[test]
fn sighup_reloads_the_files() {
    let (old, new) = (certificates(), certificates());
    let file = |name: &str| old.path().join(name).display().to_string();
    let flags = ["--tls-cert-file", &file("server.crt"), "--tls-key-file", &file("server.key")];
    let node = NodeProcess::start_with("tls", &[], &flags);
    let hang_up = |node: &NodeProcess, said: &str| {
        succeed(Command::new("kill").args(["-HUP", &node.id().to_string()]));
        eventually(said, || node.output().contains(said).then_some(()));
    };
    let is_trusted_by = |authority: &TempDir| {
        let mut ping = tool("redis-cli");
        ping.args(["--tls", "-p", &node.resp.port().to_string(), "--cacert"]);
        finish(ping.arg(authority.path().join("ca.crt")).arg("ping")).stdout.contains("PONG")
    };
    for (name, said, is_renewed) in
        [("server.crt", "previous TLS files stay", false), ("server.key", "reloaded", true)]
    {
        fs::copy(new.path().join(name), file(name)).unwrap();
        hang_up(&node, said);
        assert_eq!((is_trusted_by(&old), is_trusted_by(&new)), (!is_renewed, is_renewed));
    }
    let plain = NodeProcess::start("plain", &[]);
    hang_up(&plain, "no TLS files");
    assert_eq!(plain.ask(&["PING"]), Reply::Simple("PONG".into()));
}

/// Whether the node answers `redis-cli` over TLS, which presents a certificate if `name` is given.
fn answers_with_tls(node: &NodeProcess, folder: &TempDir, name: Option<&str>) -> bool {
    let mut ping = tool("redis-cli");
    ping.args(["--tls", "-p", &node.resp.port().to_string(), "--cacert", &path(folder, "ca.crt")]);
    if let Some(name) = name {
        let file = |extension| path(folder, &format!("{name}.{extension}"));
        ping.args(["--cert", &file("crt"), "--key", &file("key")]);
    }
    finish(ping.arg("ping")).stdout.contains("PONG")
}

#[test]
fn tls_and_client_certificates_stay_until_they_are_removed() {
    let (folder, mut node) = (certificates(), NodeProcess::start("tls", &[]));
    let [certificate, key, authority] =
        ["server.crt", "server.key", "ca.crt"].map(|it| path(&folder, it));
    let all =
        ["--tls-cert-file", &certificate, "--tls-key-file", &key, "--tls-ca-cert-file", &authority];
    for (flags, has_tls, needs_certificate) in [
        (&all[..], true, true),
        (&[], true, true),
        (&["--tls-ca-cert-file", "none"], true, false),
        (&[], true, false),
        (&["--tls-cert-file", "none"], false, false),
        (&[], false, false),
    ] {
        node.end();
        node.start_again(flags);
        assert_eq!(node.ask(&["PING"]).text() != "PONG", has_tls, "{flags:?}");
        if has_tls {
            assert!(answers_with_tls(&node, &folder, Some("client")), "{flags:?}");
            assert_eq!(answers_with_tls(&node, &folder, None), !needs_certificate, "{flags:?}");
        }
        assert_eq!(node.get("/conflicts").starts_with("HTTP/1.1 401"), needs_certificate);
    }
}

/// Its sibling has TLS, and so has its configuration at first.
#[test]
fn an_instance_keeps_its_choice_against_tls() {
    let folder = certificates();
    let first = start(&folder);
    let data = format!("--data={}", first.folder().join("quorumor-data").display());
    let mut second =
        NodeProcess::prepare(Launch::on_loopback("plain", &[], &[&data, "--instance=2"]));
    let key = path(&folder, "server.key");
    for flags in [&["--tls-cert-file=none", "--tls-key-file", &key][..], &[]] {
        second.start_again(flags);
        assert_eq!(second.ask(&["PING"]).text(), "PONG");
        second.end();
    }
}

#[test]
fn client_certificates_close_http_to_whoever_cannot_read_the_directory() {
    let folder = certificates();
    let node = start_mutual(&folder);
    let backup = |more: &[&str]| {
        let mut command = quorumor();
        command.args(["backup", "--overwrite", "saved", &format!("--http={}", node.http)]);
        finish(command.args(more).current_dir(&folder))
    };
    assert!(node.get("/backup").starts_with("HTTP/1.1 401"));
    assert!(node.get("/status").starts_with("HTTP/1.1 200"));
    assert!(backup(&[]).status.success());
    fs::rename(node.folder().join("quorumor-data/http.token"), path(&folder, "token")).unwrap();
    let refused = backup(&[]);
    assert!(
        refused.status.code() == Some(7) && refused.stderr.contains("http.token"),
        "{}",
        refused.stderr
    );
    assert!(backup(&["--password-file", "token"]).status.success());
}
