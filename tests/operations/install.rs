//! The files that packages install beside the binary.

use std::os::unix::net::UnixDatagram;
use std::process::Stdio;

use crate::common::{PATIENCE, finish, free_port, quorumor, succeed};

#[test]
fn completions_and_man_pages_cover_the_flags() {
    for shell in ["bash", "zsh", "Fish"] {
        assert!(succeed(quorumor().args(["completions", shell])).contains("secret-file"));
    }
    assert!(succeed(quorumor().arg("man")).contains(".TH quorumor 1"));
    let folder = tempfile::tempdir().unwrap();
    succeed(quorumor().arg("man").arg(folder.path().join("man1")));
    let page = std::fs::read_to_string(folder.path().join("man1/quorumor-node.1")).unwrap();
    assert!(page.contains("QUORUMOR_CONSISTENCY"));
}

/// The node is alone in strong mode, so it has no quorum.
#[test]
fn the_service_notifies_systemd_once_it_listens() {
    let folder = tempfile::tempdir().unwrap();
    let (path, http) = (folder.path().join("notify"), free_port().to_string());
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut node = quorumor();
    node.args("node --consistency strong --listen 127.0.0.1:0 --resp 0 --http".split(' '));
    node.arg(&http).env("NOTIFY_SOCKET", path).current_dir(&folder).stdout(Stdio::null());
    let mut node = node.spawn().unwrap();
    let mut message = [0; 64];
    let length = systemd.recv(&mut message);
    let status = finish(quorumor().args(["status", &http]));
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(&message[..length.unwrap()], b"READY=1\n");
    assert!(status.status.success(), "{}", status.stderr);

    let unit = include_str!("../../examples/deploy/debian/quorumor.service");
    assert!(unit.contains("\nType=notify\n") && unit.contains("\nTimeoutStartSec=infinity\n"));
}
