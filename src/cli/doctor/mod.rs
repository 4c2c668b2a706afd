//! `quorumor doctor`: checks whether a node can run on this machine, and suggests a fix for each problem.
//!
//! Each check is a function that returns *findings*: what was checked, its result and, for a problem, a fix that the
//! user can type. The checks leave nothing changed: they release the ports that they bind, and remove the files that
//! they write.
//!
//! The settings are judged by the code that starts a node (`node::prepare`). The other checks are:
//!
//! - `network`: ports, the permission to use the LAN, network interfaces, multicast.
//! - `firewall`: the rules for incoming packets.
//! - `machine`: clock, limits, buffers.
//! - `files`: the secret and the data directory.
//! - `peers`: the running node's links, and a handshake with each other named or discovered peer.
//! - `running`: the settings and the consistency mode of a running node.
//!
//! Not checked: whether the machines' clocks agree, and whether peers can dial this machine.

mod files;
mod firewall;
mod machine;
mod network;
mod peers;
mod running;

use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use self::running::RunningNode;
use super::Exit;
use super::exit::{json_text, print};
use super::join::check_join;
use super::node::prepare::{Problems, complete, prepare};
use super::settings::{Settings, parse};
use super::stored::{self, JoinFiles};
use crate::text::printable;

/// How long an external program, such as `nft`, may run.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(5);
/// How often to check whether the external program has exited.
const PROGRAM_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most output that is read from an external program: enough for the rules of a large firewall.
const OUTPUT_BYTES_MAX: u64 = 4 << 20;

/// Checks whether a node can run on this machine and link with its peers, and suggests fixes.
///
/// Pass the node's settings. Exits with code 1 if a check fails, or if the node runs and cannot serve.
/// Warnings do not affect the exit code.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    settings: Settings,

    /// The node's TOML file.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_CONFIG")]
    #[arg(value_parser = parse::path())]
    config: Option<PathBuf>,

    /// Checks a start with --join. The code is not used.
    #[arg(long, value_name = "CODE")]
    join: Option<Option<String>>,

    /// Checks a start with --create. Nothing is created.
    #[arg(long, conflicts_with = "join")]
    create: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Health {
    /// No problem.
    Ok,
    /// A node works, but less well than it could.
    Warn,
    /// A node cannot work until this is fixed.
    Fail,
}

/// One result of a check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct Finding {
    check: &'static str,
    health: Health,
    /// A description of what the check found.
    what: String,
    /// The suggested fix; `None` if there is no problem.
    fix: Option<String>,
    /// `false` if the check could not be made. Such a finding is a warning that does not affect the overall result.
    checked: bool,
}

impl Finding {
    fn ok(check: &'static str, what: impl Into<String>) -> Self {
        Self { check, health: Health::Ok, what: what.into(), fix: None, checked: true }
    }

    fn skipped(check: &'static str, reason: impl Into<String>) -> Self {
        Self { checked: false, ..Self::warn(check, reason, "none; this check could not be made") }
    }

    fn warn(check: &'static str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            check,
            health: Health::Warn,
            what: what.into(),
            fix: Some(fix.into()),
            checked: true,
        }
    }

    fn fail(check: &'static str, what: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            check,
            health: Health::Fail,
            what: what.into(),
            fix: Some(fix.into()),
            checked: true,
        }
    }
}

/// All findings. `verdict` is the worst severity among the checks that were made.
#[derive(Debug, Serialize)]
struct Report {
    verdict: Health,
    findings: Vec<Finding>,
}

/// Runs all checks and prints the findings. The exit code says whether a node can work here.
pub fn run(args: &DoctorArgs) -> Exit {
    let given = match args.settings.clone().with_config_file(args.config.as_deref()) {
        Ok(given) => given,
        Err(exit) => return exit,
    };
    let mut problems = Problems::default();
    if args.create {
        problems.check("settings", stored::check_create(&given));
    } else if args.join.is_some() {
        problems.check("settings", check_join(&given));
    }
    let query_result = RunningNode::query(given.http());
    let service_finding = running::check_service(&query_result, &given);
    let running = query_result.ok();
    // Settings that were not given come from the running node, or else from what `--create` or `--join` has stored.
    let settings = match &running {
        Some(node) => node.resolve_settings(given),
        None => JoinFiles::JOINED.fill_settings(given),
    };
    let settings = match settings {
        Ok(settings) => settings,
        Err(exit) => return exit,
    };
    let obtains_secret = (args.create || args.join.is_some()) && settings.secret_file.is_none();
    let settings = complete(settings, obtains_secret, &mut problems);
    problems.0.extend(prepare(&settings, obtains_secret).err().unwrap_or_default().0);
    let mut findings = check_settings(&settings, obtains_secret, problems);
    findings.extend(check_all(&settings, running.as_ref()));
    findings.insert(0, service_finding);
    let verdict =
        findings.iter().filter(|it| it.checked).map(|it| it.health).max().unwrap_or(Health::Ok);
    let report = Report { verdict, findings };
    print_report(&report, args.json)
}

/// Reports the `problems` for which a node would refuse to start, and its secret if that is none of them.
fn check_settings(settings: &Settings, obtains_secret: bool, problems: Problems) -> Vec<Finding> {
    let has_secret_problem = problems.0.iter().any(|(check, _)| *check == "secret");
    let secret = (!has_secret_problem).then(|| files::describe_secret(settings, obtains_secret));
    let failures = problems.0.into_iter().map(|(check, problem)| {
        let secret_file = settings.secret_file.as_deref().filter(|_| check == "secret");
        let fix = secret_file.and_then(files::secret_fix);
        let fix = fix.unwrap_or_else(|| "a node does not start until this is corrected".to_owned());
        Finding::fail(
            check,
            problem.message.lines().map(str::trim).collect::<Vec<_>>().join(" "),
            fix,
        )
    });
    secret.into_iter().chain(failures).collect()
}

/// Runs the checks of the machine and the network, in the order of the report.
fn check_all(settings: &Settings, running: Option<&RunningNode>) -> Vec<Finding> {
    let listen = settings.listen();
    let mut findings = Vec::from_iter(running.and_then(|node| node.check_reachable(settings)));
    let data = settings.data_directory();
    if let Some(path) = data {
        // A running node whose directory is unknown does not need the default one.
        let is_needed = settings.data.is_some() || running.is_none();
        findings.extend(files::check_data_directory(path, is_needed, settings.salvage));
        let wanted_layout = parse::layout(settings.shards, settings.replicas);
        findings.extend(wanted_layout.ok().and_then(|wanted| files::check_layout(path, wanted)));
    }
    findings.extend(files::check_previous_directory(settings));
    findings.extend(check_ports(settings, running));
    // Until a node has joined a cluster and has its secret, it listens on loopback, which needs no permission to use
    // the LAN. Check the address that it will have after joining, so that a denied permission shows before the user
    // tries to join.
    //
    // The denial is only a warning if the node still listens on loopback, or if it is running and has all of its links
    // anyway.
    let is_denial_fatal =
        !listen.ip().is_loopback() && !running.is_some_and(RunningNode::has_all_links);
    findings.extend(network::check_lan_permission(settings.listen_with_secret(), is_denial_fatal));
    findings.extend(network::check_interfaces(listen));
    findings.extend(firewall::check_firewall(listen));
    findings.extend(peers::check_peers(settings, data, running));
    if !running.is_some_and(RunningNode::has_secret) {
        findings.extend(peers::check_unjoined_lan_nodes(settings));
    }
    findings.extend(machine::check_clock());
    findings.push(machine::check_open_files());
    findings.push(machine::check_udp_buffers());
    findings.extend(running.and_then(RunningNode::check_consistency));
    findings.extend(running.into_iter().flat_map(RunningNode::check_packet_loss));
    findings
}

/// Checks that each of the node's ports is free or held by a node.
fn check_ports(settings: &Settings, running: Option<&RunningNode>) -> Vec<Finding> {
    let listen = settings.listen();
    let listeners =
        [("redis port", "--resp", settings.resp()), ("http port", "--http", settings.http())];
    // Identify the node's process: by its HTTP port if it answers, and otherwise by the lock on its data directory.
    let node_process = running
        .map(|_| network::tcp_holder_pid(settings.http().port()))
        .or_else(|| settings.data_directory().and_then(crate::storage::lock_holder));
    let mut findings = vec![network::check_udp_port(listen, node_process)];
    findings.extend(
        listeners.map(|(check, flag, address)| {
            network::check_tcp_port(check, flag, address, node_process)
        }),
    );
    if settings.secret_file.is_some() {
        // Only invitations need this port, so a problem with it is at most a warning.
        let finding = network::check_tcp_port("join port", "--listen", listen, node_process);
        findings.push(Finding { health: finding.health.min(Health::Warn), ..finding });
    }
    findings
}

/// Prints the report, and returns a failure if a check failed.
fn print_report(report: &Report, is_json: bool) -> Exit {
    let text = if is_json { json_text(report) } else { as_text(report) };
    let printed = print(&text);
    let failed_count = report.findings.iter().filter(|it| it.health == Health::Fail).count();
    match (printed, failed_count) {
        (Exit::Ok, 0) => Exit::Ok,
        (Exit::Ok, 1) => Exit::Failed.because("1 check failed; apply the fix shown for it"),
        (Exit::Ok, _) => Exit::Failed
            .because(format!("{failed_count} checks failed; apply the fixes shown for them")),
        (failed_to_print, _) => failed_to_print,
    }
}

/// Formats one line per finding, with its fix on the line below.
fn as_text(report: &Report) -> String {
    let mut text = String::new();
    for Finding { check, health, what, fix, checked } in &report.findings {
        let (what, fix) = (printable(what), fix.as_deref().map(printable));
        let health = match health {
            _ if !checked => "skip",
            Health::Ok => "ok",
            Health::Warn => "warn",
            Health::Fail => "FAIL",
        };
        text.push_str(&format!("{health:<4}  {check:<14} {what}\n"));
        if let Some(fix) = fix.filter(|_| *checked) {
            text.push_str(&format!("{:21}fix: {fix}\n", ""));
        }
    }
    text
}

/// Runs an external program and returns its standard output. Returns `None` if it is missing, fails or times out.
fn program_output(program: &str, arguments: &[&str]) -> Option<String> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .ok()?;
    let pipe = child.stdout.take()?;
    // Read on another thread, so that the timeout also applies to a program that hangs without output.
    let reader = thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
    });
    let deadline = Instant::now() + PROGRAM_TIMEOUT;
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => break,
            Ok(None) if Instant::now() < deadline => thread::sleep(PROGRAM_POLL_INTERVAL),
            _ => {
                // Ignore errors, because the program may have exited already.
                let _ = child.kill();
                let _ = child.wait();
                return None;
            }
        }
    }
    let bytes = reader.join().ok()?.ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// Formats a byte count with a binary unit.
fn format_size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;
    match bytes {
        0..MIB => format!("{} KiB", bytes >> 10),
        MIB..GIB => format!("{} MiB", bytes >> 20),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn program_output_is_none_on_failure_or_timeout() {
        assert_eq!(program_output("/bin/sh", &["-c", "echo yes"]).as_deref(), Some("yes\n"));
        assert_eq!(program_output("/bin/sh", &["-c", "exit 1"]), None);
        assert_eq!(program_output("no-such-program-anywhere", &[]), None);
        let began = Instant::now();
        assert_eq!(program_output("/bin/sh", &["-c", "kill -STOP $$"]), None);
        assert!(began.elapsed() >= PROGRAM_TIMEOUT && began.elapsed() < PROGRAM_TIMEOUT * 10);
    }

    #[test]
    fn a_report_prints_each_fix_below_its_problem() {
        let findings = vec![Finding::ok("a", "fine"), Finding::fail("b", "broken", "mend it")];
        let text = as_text(&Report { verdict: Health::Fail, findings });
        let lines: Vec<_> = text.lines().map(str::trim).collect();
        assert_eq!(
            lines,
            ["ok    a              fine", "FAIL  b              broken", "fix: mend it"]
        );
    }
}
