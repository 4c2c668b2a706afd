//! A newcomer's ordinary mistakes, on loopback and without root.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use crate::common::{
    NodeProcess, Reply, await_output, eventually, finish, free_port, input, quorumor, succeed,
};
use tempfile::{NamedTempFile, TempDir};

/// An account's home directory.
pub(crate) struct Home(TempDir);

/// A process that is killed when this is dropped.
pub(crate) struct Running(Child, NamedTempFile);

impl Home {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn folder(&self, name: &str) -> PathBuf {
        fs::create_dir_all(self.0.path().join(name)).unwrap();
        self.0.path().join(name).canonicalize().unwrap()
    }

    pub(crate) fn command(&self, folder: &str, line: &str) -> Command {
        let mut command = quorumor();
        command.args(line.split_whitespace()).current_dir(self.folder(folder));
        command.envs(["XDG_STATE_HOME", "LOCALAPPDATA"].map(|name| (name, self.0.path())));
        command
    }

    fn spawn(&self, folder: &str, line: &str) -> Running {
        self.spawn_with_input(folder, line, "")
    }

    fn spawn_with_input(&self, folder: &str, line: &str, text: &str) -> Running {
        let output = NamedTempFile::new().unwrap();
        let file = || File::options().append(true).open(output.path()).unwrap();
        let child = self
            .command(folder, line)
            .stdin(input(text))
            .stdout(file())
            .stderr(file())
            .spawn()
            .unwrap();
        Running(child, output)
    }

    /// Starts a command, and waits for its banner.
    pub(crate) fn start(&self, folder: &str, line: &str) -> Running {
        let mut running = self.spawn(folder, line);
        eventually("a banner", || {
            assert!(running.0.try_wait().unwrap().is_none(), "{line}: {}", running.said());
            running.said().contains("dashboard").then_some(())
        });
        running
    }

    pub(crate) fn node(&self, folder: &str, flags: &str) -> Running {
        self.start(folder, &format!("node {} --resp 0 --http 0 {flags}", listen()))
    }
}

impl Running {
    pub(crate) fn said(&self) -> String {
        await_output(self.0.id());
        fs::read_to_string(self.1.path()).unwrap()
    }

    /// The rest of the line in which it prints `start`.
    pub(crate) fn after(&self, start: &str) -> String {
        eventually(start, || Some(self.said().split_once(start)?.1.split_once('\n')?.0.to_owned()))
    }

    pub(crate) fn address(&self, start: &str) -> String {
        self.after(start).split([' ', '/']).next().unwrap().to_owned()
    }

    pub(crate) fn code(&self) -> String {
        self.after("enter the code ")
    }

    /// The flags of its invitation, with the code among them.
    fn join(&self) -> String {
        format!("--join {} {}", self.code(), self.after("--join "))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An invitation needs the port for TCP too.
pub(crate) fn listen() -> String {
    format!("--listen 127.0.0.1:{}", free_port())
}

#[test]
fn a_node_that_cannot_print_keeps_running() {
    let home = Home::new();
    let first = home.node("a", "--create");
    let closed = || std::io::pipe().unwrap().1;
    let line = format!("node {} --resp 0 --http 0 --ready-file ready {}", listen(), first.join());
    let child = home.command("b", &line).stdout(closed()).stderr(closed()).spawn().unwrap();
    let mut second = Running(child, NamedTempFile::new().unwrap());
    eventually("the node to be ready", || {
        assert_eq!(second.0.try_wait().unwrap(), None);
        home.folder("b").join("ready").exists().then_some(())
    });
    let refused = home.command("b", "invite --expires 3h").stderr(closed()).status().unwrap();
    assert_eq!(refused.code(), Some(2));
}

#[test]
fn a_member_that_ran_only_as_a_later_instance_is_remembered() {
    let home = Home::new();
    drop(home.node("right", "--create --instance 2"));
    let refused =
        finish(&mut home.command("wrong", &format!("node {} --resp 0 --http 0", listen())));
    assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
    assert!(refused.stderr.contains("quorumor-data-2"), "{}", refused.stderr);
    assert!(!home.node("right", "--instance 2").said().contains("earlier"));
}

#[test]
fn a_start_in_another_folder_names_both_directories() {
    let home = Home::new();
    let data = |folder| home.folder(folder).join("quorumor-data").display().to_string();
    drop(home.node("right", "--create"));
    for flags in ["", "--instance 2", "--shards 2 --consistency strong"] {
        let line = format!("node {} --resp 0 --http 0 {flags}", listen());
        let refused = finish(&mut home.command("wrong", &line));
        assert_eq!(refused.status.code(), Some(7), "{}", refused.stderr);
        for folder in ["right", "wrong"] {
            let advice = refused.stderr.lines().rfind(|it| it.contains(&data(folder)));
            assert!(advice.is_some_and(|it| it.contains("--data")), "{}", refused.stderr);
        }
        assert_eq!(fs::read_dir(home.folder("wrong")).unwrap().count(), 0);
    }
    drop(home.node("peer", &format!("--peer 127.0.0.1:{}", free_port())));
    for is_new in [true, false] {
        let said = home.node("wrong", "--data quorumor-data-alone").said();
        assert!(said.contains(&data("wrong")) && said.contains(&data("right")), "{said}");
        assert!(said.contains("--join") && !said.contains("--create"), "{said}");
        assert_eq!(said.contains("NEW directory"), is_new, "{said}");
    }
    drop(home.node("wrong", "--data quorumor-data-alone --instance 2"));
    let report = finish(&mut home.command("wrong", "doctor --http 0 --discovery off")).stdout;
    assert!(report.contains(&data("right")), "{report}");
    assert!(!home.node("right", "").said().contains("earlier"));
    fs::remove_dir_all(data("right")).unwrap();
    fs::remove_file(home.folder("quorumor").join("member-directories")).unwrap();
    assert!(!home.node("third", "").said().contains("earlier"));
    // An earlier trial without a secret is only mentioned.
    assert!(home.node("fourth", "").said().contains(&data("third")));
}

#[test]
fn a_memory_limit_without_its_unit_is_refused() {
    let home = Home::new();
    fs::write(home.folder("a").join("node.toml"), "max-memory = 512").unwrap();
    let node =
        |flags: &str| home.command("a", &format!("node {} --resp 0 --http 0 {flags}", listen()));
    let mut from_environment = node("");
    from_environment.env("QUORUMOR_MAX_MEMORY", "512");
    for mut command in [node("--max-memory 512"), node("--config node.toml"), from_environment] {
        let refused = finish(&mut command);
        assert_eq!(refused.status.code(), Some(2), "{}", refused.stderr);
        assert!(refused.stderr.contains("512 bytes"), "{}", refused.stderr);
    }
    let node = NodeProcess::start_with(
        "cache",
        &[],
        &["--max-memory=1mb", "--maxmemory-policy=allkeys-lru"],
    );
    let reply = node.ask(&["CONFIG", "SET", "maxmemory", "512"]);
    assert!(matches!(&reply, Reply::Error(why) if why.contains("512 bytes")), "{reply:?}");
    assert!(node.ask(&["INFO"]).text().contains("maxmemory:1000000\r"));
}

#[test]
fn commands_that_wait_also_wait_for_the_node_to_start() {
    let (home, port) = (Home::new(), free_port());
    let commands = ["status --wait-converged", "shards --wait"];
    let waiting = commands.map(|it| home.spawn("a", &format!("{it} 50s {port}")));
    for command in commands {
        let done = finish(&mut home.command("a", &format!("{command} 300ms {port}")));
        assert_eq!(done.status.code(), Some(3), "{}", done.stderr);
    }
    let _first = home.start("a", &format!("node {} --resp 0 --http {port}", listen()));
    let alone = finish(&mut home.command("a", &format!("status --wait-converged 0s {port}")));
    assert_eq!(alone.status.code(), Some(5), "{}", alone.stderr);
    let _second = home.node("a", "--instance 2");
    for mut command in waiting {
        let status = eventually("the wait to end", || command.0.try_wait().unwrap());
        assert!(status.success(), "{}", command.said());
    }
}

#[test]
fn doctor_judges_by_the_running_node() {
    let home = Home::new();
    drop(home.node("a", "--create --cluster old"));
    let first = home.node("a", "--data sharded --create --shards 2 --replicas 1");
    let second = home.node("b", &first.join());
    let (http, peer) = (first.address("http://"), second.address("  peers  "));
    for folder in ["a", "b", "elsewhere"] {
        let report =
            finish(&mut home.command(folder, &format!("doctor --http {http} --peer {peer}")))
                .stdout;
        let is_good = report.contains("is linked") || report.contains("would link");
        assert!(is_good && !report.contains("quorumor-data"), "{report}");
    }
}

#[test]
fn a_second_node_on_a_machine_gets_one_command_that_works() {
    let home = Home::new();
    let node = format!("node {} --resp={} --http {}", listen(), free_port(), free_port());
    let first = home.start("a", &format!("{node} --create"));
    let refused = finish(&mut home.command("a", &format!("{node} {}", first.join())));
    assert_eq!(refused.status.code(), Some(1));
    assert_eq!(refused.stderr.matches("is in use").count(), 4, "{}", refused.stderr);
    assert!(!first.said().contains("admitted"));
    let flags = refused.stderr.lines().last().unwrap().split_once(" node ").unwrap().1;
    // The suggested ports are the next that `free_port` would give to other tests.
    assert_eq!(flags.matches("127.0.0.1:").count(), 4, "{flags}");
    let flags = flags.split_once(" --listen").unwrap().0;
    assert!(flags.ends_with("--instance 2"), "{flags}");
    assert!(home.node("a", flags).said().contains("quorumor-data-2"));
}

/// The three jobs, in both layouts, with and without a secret.
#[test]
fn instances_in_one_folder_form_a_cluster() {
    for first in ["", "--create --shards 2"] {
        let home = Home::new();
        let start =
            |number: usize, flags: &str| home.node("a", &format!("--instance {number} {flags}"));
        let run = |node: &Running, line: &str| {
            let http = node.after("  http   ");
            finish(&mut home.command("a", &format!("{line} {}", http.split(' ').next().unwrap())))
        };
        let await_mode = |nodes: &[Running], mode: &str| {
            nodes
                .iter()
                .for_each(|it| drop(it.after(&format!("In sync with 2 peers, {mode} mode"))));
            eventually("the value", || {
                (run(&nodes[2], "get greeting --http").stdout == "hello").then_some(())
            });
        };
        let mut nodes = vec![start(1, first), start(2, ""), start(3, "")];
        assert!(nodes[2].said().contains("quorumor-data-3") && nodes[2].said().contains("-3 ("));
        eventually("a write", || {
            run(&nodes[1], "set greeting hello --wait --http").status.success().then_some(())
        });
        await_mode(&nodes, "eventual");
        if first.is_empty() {
            let compared =
                run(&nodes[0], "compare --consistency eventual --writes 10 --runs 1 --attach");
            assert!(compared.status.success(), "{}", compared.stderr);
        }
        for mode in ["strong", "eventual"] {
            nodes.clear();
            nodes.extend([3, 1, 2].map(|number| start(number, &format!("--consistency {mode}"))));
            await_mode(&nodes, mode);
        }
    }
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn a_new_instance_waits_for_a_stopped_one_that_has_the_data() {
    for flags in ["", "--consistency strong --voters 1", "--shards 2 --replicas 1"] {
        let home = Home::new();
        let run = |node: &Running, line: &str| {
            let http = node.address("  http   http://");
            finish(&mut home.command("a", &format!("{line} --http {http}")))
        };
        let first = home.node("a", flags);
        eventually("a write", || run(&first, "set k kept").status.success().then_some(()));
        eventually("the directory to record that it has data", || {
            let record = fs::read(home.folder("a").join("quorumor-data/cluster.blob")).ok()?;
            record.windows(9).any(|it| it == b"has_data\xc3").then_some(())
        });
        drop(first);
        let second = home.node("a", "--instance 2");
        second.after("waits for instance 1");
        for line in ["set k lost", "get k --all"] {
            let refused = run(&second, line);
            assert!(
                !matches!(refused.status.code(), Some(0 | 4)),
                "{flags} {line}: {}",
                refused.stdout
            );
        }
        let _first = home.node("a", flags);
        eventually("the key", || (run(&second, "get k").stdout == "kept").then_some(()));
    }
}

#[test]
fn separate_data_in_a_numbered_directory_is_merged_only_on_request() {
    let home = Home::new();
    let set = |node: &Running, value: &str| {
        succeed(
            &mut home.command("a", &format!("set k {value} --http {}", node.address("http://"))),
        );
    };
    let mut island = home.node("a", "--data quorumor-data-2 --durability always");
    let first = home.node("a", "");
    first.after("Serving alone");
    set(&first, "one");
    set(&island, "two");
    // Each notes within a second that it holds data.
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    island.0.kill().and_then(|()| island.0.wait()).unwrap();
    let node = format!("node {} --resp 0 --http 0", listen());
    let advice = finish(&mut home.command("a", &node)).stderr;
    assert!(advice.trim_end().ends_with("--instance 3"), "{advice}");
    let refused = finish(&mut home.command("a", &format!("{node} --instance 2")));
    assert!(
        refused.status.code() == Some(7) && refused.stderr.contains("--merge"),
        "{}",
        refused.stderr
    );
    home.node("a", "--instance 2 --merge").after("In sync with 1 peer");
}

#[test]
fn create_on_a_used_directory_says_what_it_kept() {
    let home = Home::new();
    let nodes = [home.node("a", ""), home.node("a", "--instance 2")];
    nodes[0].after("In sync with 1 peer");
    // A node records its members within a second.
    std::thread::sleep(std::time::Duration::from_millis(2_500));
    drop(nodes);
    for secret in ["stored a secret", "kept the secret"] {
        let said = home.node("a", "--create").said();
        for part in [secret, "1 other member", "quorumor invite", "--data NEW_DIRECTORY"] {
            assert!(said.contains(part), "{part}: {said}");
        }
    }
    let afresh = home.node("a", "--create --data new");
    afresh.join();
    assert!(!afresh.said().contains("NEW_DIRECTORY"), "{}", afresh.said());
}

#[test]
fn join_asks_for_the_code_that_no_printed_command_holds() {
    let home = Home::new();
    for (program, before_http) in
        [("node --resp 0", "http   http://"), ("facetwit --page 0", "dashboard  http://")]
    {
        let (inviter, guest) = (format!("{program} a"), format!("{program} b"));
        let first = home.start(&inviter, &format!("{program} {} --http 0 --create", listen()));
        let (code, flags) = (first.code(), first.after(" --join "));
        assert!(!flags.contains(&code), "{flags}");
        // The number after the next flag is no part of a code.
        let line = format!("{program} --join --http 0 {} {flags}", listen());
        for (text, reason) in
            [("", "standard input"), ("\n", "12 digits"), ("0000-0000-0099", "wrong")]
        {
            let refused = finish(home.command(&guest, &line).stdin(input(text)));
            assert_eq!(refused.status.code(), Some(2), "{}", refused.stderr);
            assert!(refused.stderr.contains(reason), "{}", refused.stderr);
        }
        // The same command restarts the member, with or without the code.
        for text in [&format!("{code}\r\n"), &code, "\n", ""] {
            let second = home.spawn_with_input(&guest, &line, text);
            let http = second.address(before_http);
            eventually("a link", || {
                let status = succeed(quorumor().args(["status", "--json", &http]));
                let status: serde_json::Value = serde_json::from_str(&status).unwrap();
                (status["peers"].as_array()?.len() == 1).then_some(())
            });
        }
    }
}

#[test]
fn invite_replaces_the_code_of_create() {
    let home = Home::new();
    let first = home.node("a", "--create");
    let old = first.join();
    let invite = home.spawn("a", &format!("invite --http {}", first.address("http://")));
    assert_ne!(invite.join(), old);
    home.node("b", &invite.join()).after("In sync with 1 peer");
    assert!(first.said().contains("the code above has ended"), "{}", first.said());
}

#[test]
fn shards_says_that_the_cluster_forms_and_tells_equal_names_apart() {
    let flags = ["--shards=4", "--replicas=2"];
    let first = NodeProcess::start_with("pi", &[], &flags);
    let shards = || succeed(quorumor().arg("shards").arg(first.http.to_string()));
    assert!(shards().lines().next().unwrap().contains("forming"), "{}", shards());
    let second = NodeProcess::start_with("pi", &[first.listen], &flags);
    let label = format!("pi-{:.8}", second.status()["node"].as_str().unwrap());
    let page = eventually("the shards to open", || {
        let page = shards();
        assert!(!page.contains("UNAVAILABLE"), "{page}");
        page.contains(", all in place").then_some(page)
    });
    assert_eq!(page.matches(&label).count(), 4, "{page}");
}

#[test]
fn eventual_mode_names_no_primary_and_membership_is_logged_once() {
    let nodes = crate::common::cluster(3);
    let mode =
        |to: &[&str]| succeed(quorumor().arg("mode").args(to).arg(nodes[0].http.to_string()));
    mode(&["strong"]);
    eventually("a primary", || mode(&[]).contains("primary").then_some(()));
    mode(&["eventual"]);
    assert!(!mode(&[]).contains("primary"), "{}", mode(&[]));
    let shown = mode(&[]) + &succeed(quorumor().arg("status").arg(nodes[0].http.to_string()));
    assert!(!["slot", "digest", "fingerprint"].iter().any(|it| shown.contains(it)), "{shown}");
    for node in &nodes {
        assert_eq!(node.output().matches("is a member").count(), 1, "{}", node.output());
    }
}

#[test]
fn facetwit_creates_a_group_and_resumes_it() {
    let home = Home::new();
    let start = |folder, flags: &str| {
        home.start(folder, &format!("facetwit --page 0 --http 0 {} {flags}", listen()))
    };
    // The lesson must stay out of a node's directory.
    drop(home.node("a", "--create"));
    let first = start("a", "--create --name A --allow-faults");
    assert!(first.after("quorumor facetwit --join").contains("--allow-faults"));
    let second = start("b", &first.join());
    let http = second.address("dashboard  http://");
    eventually("a link", || {
        succeed(quorumor().args(["members", &http])).contains(" A ").then_some(())
    });
    drop(first);
    for flags in ["--create", ""] {
        let said = start("a", flags).said();
        assert!(said.contains("peer A ") && said.contains("data in quorumor-data-2,"), "{said}");
    }
}

#[cfg(unix)]
#[test]
fn a_renamed_working_folder_is_not_a_deleted_directory() {
    let home = Home::new();
    let node = home.node("old", "--durability always");
    let mut client = crate::common::Client::connect(node.address("  redis  ").parse().unwrap());
    fs::rename(home.folder("old"), home.folder("new")).unwrap();
    assert_eq!(client.ask(&["SET", "k", "v"]).text(), "OK");
    fs::rename(home.folder("new/quorumor-data"), home.folder("moved")).unwrap();
    assert!(!client.try_ask(&["SET", "k", "w"]).is_ok_and(|it| it.text() == "OK"));
}

#[test]
fn a_new_instance_finds_the_secret_in_a_moved_folder() {
    for flags in ["--create", "--secret-file secret"] {
        let home = Home::new();
        // The second cluster leaves another secret at the old path.
        for is_moved in [true, false] {
            succeed(&mut home.command("old", "keygen secret"));
            drop(home.node("old", flags));
            if is_moved {
                fs::rename(home.folder("old"), home.0.path().join("new")).unwrap();
                drop(home.node("new", "--instance 2"));
            }
        }
        let nodes = ["--instance 3", "--instance 2", flags].map(|it| home.node("new", it));
        nodes[2].after("In sync with 2 peers");
    }
}

#[test]
fn the_docker_context_has_what_the_build_reads() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).canonicalize().unwrap();
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let mut needed = Vec::from(["Cargo.toml", "Cargo.lock", "src"].map(|it| root.join(it)));
    // Cargo refuses a manifest that names a missing target.
    let manifest: toml::Table = read("Cargo.toml").parse().unwrap();
    for (kind, folder) in [("example", "examples"), ("test", "tests"), ("bench", "benches")] {
        for target in manifest.get(kind).and_then(|it| it.as_array()).into_iter().flatten() {
            needed.push(root.join(target.get("path").and_then(|it| it.as_str()).unwrap_or(folder)));
        }
    }
    included(&root.join("src"), &mut needed);
    let rules = read("examples/deploy/Dockerfile.dockerignore");
    let kept: Vec<_> =
        rules.lines().skip(1).map(|it| root.join(it.strip_prefix('!').unwrap())).collect();
    needed.retain(|path| !kept.iter().any(|it| path.starts_with(it)));
    assert!(needed.is_empty(), "the context lacks {needed:?}");
    assert!(read("examples/deploy/Dockerfile").contains("EXPOSE 7400/udp 7400/tcp"));
}

/// Adds the files that the sources under `path` compile in, outside their tests.
fn included(path: &Path, files: &mut Vec<PathBuf>) {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.for_each(|entry| included(&entry.unwrap().path(), files));
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    let product = text.split("mod tests {").next().unwrap();
    for rest in
        ["include_str!(\"", "include_bytes!(\""].iter().flat_map(|it| product.split(it).skip(1))
    {
        files.push(path.with_file_name(rest.split('"').next().unwrap()).canonicalize().unwrap());
    }
}

#[test]
fn an_unoptimised_comparison_says_so() {
    let line = "compare --consistency eventual --strategies eager+push-pull --profiles lan --nodes 2 --writes 5 --runs 1";
    let report = succeed(quorumor().args(line.split(' ')));
    assert_eq!(report.contains("not optimised"), cfg!(debug_assertions), "{report}");
}
