//! The files and directories that commands write, where a user's path is not a plain new name.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::{NodeProcess, Reply, eventually, finish, quorumor, succeed};

fn command(folder: &Path, line: &str) -> Command {
    let mut command = quorumor();
    command.args(line.split_whitespace()).current_dir(folder);
    command
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names =
        Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

#[test]
fn a_link_stays_and_its_target_is_replaced() {
    let (node, folder) = (NodeProcess::start("ada", &[]), tempfile::tempdir().unwrap());
    let (folder, elsewhere) = (folder.path(), folder.path().join("elsewhere"));
    fs::create_dir(&elsewhere).unwrap();
    let backup = format!("backup --http {} --overwrite", node.http);
    let compare = "compare --simulate --quick --nodes 2 --consistency eventual --json";
    for (line, name) in [(&*backup, "a"), (compare, "b"), ("report b --html", "c")] {
        let (link, target) = (folder.join(name), elsewhere.join(name));
        symlink(Path::new("elsewhere").join(name), &link).unwrap();
        // The target is missing at first.
        for _ in 0..2 {
            let _ = target.exists().then(|| fs::write(&target, "old").unwrap());
            succeed(&mut command(folder, &format!("{line} {name}")));
            let written = fs::metadata(&target).unwrap();
            assert!(link.is_symlink() && written.len() > 3, "{line}");
            fs::set_permissions(&target, Permissions::from_mode(0o600)).unwrap();
        }
    }
    succeed(&mut command(folder, "report b --html c"));
    assert_eq!(fs::metadata(folder.join("c")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(names(&elsewhere), ["a", "b", "c"]);
}

#[cfg(target_os = "linux")]
fn make_pipe(path: &Path) {
    rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn a_backup_goes_into_a_pipe() {
    let (node, folder) = (NodeProcess::start("ada", &[]), tempfile::tempdir().unwrap());
    let pipe = folder.path().join("pipe");
    make_pipe(&pipe);
    let reader = std::thread::spawn({
        let pipe = pipe.clone();
        move || fs::read(pipe).unwrap()
    });
    succeed(&mut command(folder.path(), &format!("backup --http {} --overwrite pipe", node.http)));
    assert!(!pipe.is_file());
    fs::write(folder.path().join("copy"), reader.join().unwrap()).unwrap();
    succeed(&mut command(folder.path(), "restore copy --data new"));
}

#[cfg(target_os = "linux")]
#[test]
fn a_report_goes_into_a_pipe_or_behind_earlier_output() {
    let folder = tempfile::tempdir().unwrap();
    let (pipe, log) = (folder.path().join("pipe"), folder.path().join("log"));
    make_pipe(&pipe);
    let reader = std::thread::spawn(move || fs::read_to_string(pipe).unwrap());
    fs::write(&log, "earlier\n").unwrap();
    let line = "compare --simulate --quick --nodes 2 --json pipe --csv /dev/stdout";
    let output = fs::File::options().append(true).open(&log).unwrap();
    let mut compare = command(folder.path(), line).stdout(output).spawn().unwrap();
    let json = reader.join().unwrap();
    if json.is_empty() {
        compare.kill().unwrap();
    }
    assert!(compare.wait().unwrap().success() && json.contains("verdict"));
    let log = fs::read_to_string(log).unwrap();
    assert!(log.starts_with("earlier\n") && log.contains("consistency,"), "{log}");
}

/// The mock sends the head of a response, and no body.
#[test]
fn an_interrupted_backup_leaves_only_the_old_file() {
    for signal in [Signal::INT, Signal::TERM] {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("file"), "old").unwrap();
        let mock = TcpListener::bind("127.0.0.1:0").unwrap();
        let line = format!("backup --http {} --overwrite file", mock.local_addr().unwrap());
        let mut backup = command(folder.path(), &line).spawn().unwrap();
        let (mut stream, _) = mock.accept().unwrap();
        assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 1000\r\n\r\nQ").unwrap();
        eventually("the first byte", || {
            let mut files = fs::read_dir(folder.path()).unwrap();
            files.any(|it| it.unwrap().metadata().unwrap().len() == 1).then_some(())
        });
        kill_process(Pid::from_child(&backup), signal).unwrap();
        assert!(!backup.wait().unwrap().success());
        assert_eq!(names(folder.path()), ["file"]);
        assert_eq!(fs::read(folder.path().join("file")).unwrap(), b"old");
    }
}

#[test]
fn a_directory_is_restored_wherever_a_node_can_start() {
    let (node, folder) = (NodeProcess::start("ada", &[]), tempfile::tempdir().unwrap());
    let folder = folder.path();
    node.ask(&["SET", "k", "v"]);
    succeed(&mut command(folder, &format!("backup --http {} file", node.http)));
    for name in ["volume/lost+found", "target", "dot", "stopped/quorumor.restoring"] {
        fs::create_dir_all(folder.join(name)).unwrap();
    }
    symlink("target", folder.join("link")).unwrap();
    for data in ["new/", "volume", "link", "dot/.", "deep/er"] {
        succeed(&mut command(folder, &format!("restore file --data {data}")));
        let restored =
            NodeProcess::start_with("bob", &[], &["--data", folder.join(data).to_str().unwrap()]);
        assert_eq!(restored.ask(&["GET", "k"]), Reply::Bulk("v".into()), "{data}");
    }
    assert!(folder.join("link").is_symlink() && folder.join("volume/lost+found").is_dir());
    let refused = finish(&mut command(folder, "restore file --data stopped"));
    assert!(refused.stderr.contains("was interrupted"), "{}", refused.stderr);
}
