//! `quorumor mode`: switching the consistency mode of a running cluster.

use std::time::Duration;

use async_std::task;
use clap::Args;
use futures_lite::future;
use hyper::Method;
use serde_json::Value;

use super::Exit;
use super::client::{FetchError, HttpAddress, HttpArgs, fetch};
use super::exit::print;
use super::settings::{Voters, parse};
use crate::protocol::command::operation::Mode;
use crate::system::advice::quoted;
use crate::text::counted;

/// The timeout of a switch request. It exceeds the node's own wait, which is about 85 s on the slowest supported links,
/// or 70 s for the shards of a partitioned cluster.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(100);

/// How often the switch's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Shows or switches the consistency mode of a running cluster.
///
/// Eventual: every node accepts writes and the nodes converge. Strong: a replicated log orders
/// writes and reads are linearizable. A switch in either direction keeps all acknowledged writes.
#[derive(Debug, Args)]
pub struct ModeArgs {
    /// The mode to switch to. Omit it to show the current mode.
    #[arg(value_name = "eventual|strong")]
    #[arg(value_parser = mode_or_address)]
    to: Option<ModeOrAddress>,

    #[command(flatten)]
    peer: HttpArgs,

    /// Excludes an unreachable member (name, id or id prefix); may be repeated. The member is
    /// retired. Its unreplicated writes merge when it returns, and lose any conflict with a strong write.
    /// A minority that excludes the others becomes a separate cluster.
    #[arg(long, value_name = "NODE", value_delimiter = ',', value_parser = super::members::parse_member, requires = "to")]
    without: Vec<String>,

    /// Sets the number of voters, also when already in strong mode [default: unchanged]. Not for a
    /// sharded cluster.
    #[arg(long, value_name = "N", requires = "to")]
    voters: Option<Voters>,

    /// Shows the plan and changes nothing.
    #[arg(long, requires = "to")]
    dry_run: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,

    /// The node's HTTP address: HOST:PORT, HOST or PORT. Same as --http.
    #[arg(value_name = "ADDR")]
    address: Option<HttpAddress>,
}

/// The first argument of `[MODE] [ADDR]`.
#[derive(Debug, Clone)]
pub(super) enum ModeOrAddress {
    Mode(Mode),
    Address(HttpAddress),
}

/// Parses a mode or an address. A bare name other than `localhost` is read as a mode, so that a typo is reported
/// instead of dialled.
pub(super) fn mode_or_address(text: &str) -> Result<ModeOrAddress, String> {
    if text.contains(['.', ':']) || text == "localhost" || parse::port_only(text)?.is_some() {
        return text.parse().map(ModeOrAddress::Address);
    }
    text.parse().map(ModeOrAddress::Mode).map_err(|error| format!("{error}, or HOST:PORT"))
}

/// Resolves the arguments `[MODE] [ADDR]`: points `peer` at ADDR, and returns MODE.
pub(super) fn select_node(
    peer: &mut HttpArgs,
    first: Option<ModeOrAddress>,
    second: Option<HttpAddress>,
) -> Result<Option<Mode>, Exit> {
    let (mode, address) = match (first, second) {
        (Some(ModeOrAddress::Address(_)), Some(_)) => {
            return Err(Exit::Usage.because("put the mode first and the address last"));
        }
        (Some(ModeOrAddress::Address(address)), None) => (None, Some(address)),
        (Some(ModeOrAddress::Mode(mode)), address) => (Some(mode), address),
        (None, address) => (None, address),
    };
    peer.override_address(address);
    Ok(mode)
}

/// Shows or switches the mode.
pub async fn run(mut args: ModeArgs) -> Exit {
    let target_mode = match select_node(&mut args.peer, args.to.take(), args.address.take()) {
        Ok(target_mode) => target_mode,
        Err(exit) => return exit,
    };
    let Some(target_mode) = target_mode else {
        if args.dry_run || args.voters.is_some() || !args.without.is_empty() {
            return Exit::Usage.because("name the mode first: `quorumor mode strong ADDR`");
        }
        return show_mode(&args).await;
    };
    if let (Mode::Eventual, Some(node)) = (target_mode, args.without.first()) {
        return Exit::Usage.because(format!(
            "--without is for a switch to strong mode; a switch to eventual mode waits for no member. To remove {node} permanently, run `quorumor retire {node}`"
        ));
    }
    let mut path = format!("/mode?to={target_mode}");
    for node in &args.without {
        path.push_str(&format!("&{}", super::members::query_pair("without", node)));
    }
    if let Some(Voters(count)) = args.voters {
        if target_mode == Mode::Eventual {
            return Exit::Usage.because("--voters is for strong mode: eventual mode has no voters");
        }
        path.push_str(&format!("&voters={count}"));
    }
    if args.dry_run {
        path.push_str("&dry-run");
    }
    let switch_request = fetch(&args.peer.http, Method::POST, &path, SWITCH_TIMEOUT);
    let answer = match future::or(switch_request, print_progress(&args)).await {
        Ok(answer) => answer,
        // A switch that fails has an error status, but its body is still a report.
        Err(error) => match failed_switch_report(&error) {
            Some(report) => report,
            None => return error.report(&args.peer.http),
        },
    };
    let field = |name: &str| answer.get(name).and_then(Value::as_str).unwrap_or("?");
    let exit = match field("outcome") {
        "done" | "already" | "possible" => Exit::Ok,
        "unreachable" => Exit::Unreachable,
        "unsupported" => Exit::Usage,
        "no-member" => Exit::NotFound,
        // This exit code also stands for a cluster without a primary.
        "no-quorum" => Exit::WrongMode,
        "cannot-leave-out" | "underway" => Exit::Refused,
        "aborted" => Exit::Failed,
        _ => Exit::NotConverged,
    };
    if args.json {
        let print_exit = print(&format!("{answer:#}\n"));
        return if print_exit == Exit::Ok { exit } else { print_exit };
    }
    match exit {
        Exit::Ok => print(&format!("{}\n", field("text"))),
        exit => match command_excluding_absent(&args, &answer) {
            Some(command) => exit
                .because(format!("{}.\nTo switch without them, run:\n  {command}", field("text"))),
            None => exit.because(field("text")),
        },
    }
}

/// Returns the same command with `--without` for the members that the node reports as down, if there are any.
fn command_excluding_absent(args: &ModeArgs, report: &Value) -> Option<String> {
    let absent = report.get("without")?.as_array().filter(|absent| !absent.is_empty())?;
    let members = absent.iter().map(|member| member.get("argument")?.as_str().map(quoted));
    let members = members.collect::<Option<Vec<_>>>()?.join(",");
    let mut arguments = vec![format!("quorumor mode strong --without {members}")];
    arguments.extend(args.voters.map(|Voters(count)| format!("--voters {count}")));
    arguments.extend(args.dry_run.then(|| "--dry-run".to_owned()));
    arguments.extend(args.peer.http.flags());
    Some(arguments.join(" "))
}

/// The report in the body of an error response, if the node attempted the switch.
fn failed_switch_report(error: &FetchError) -> Option<Value> {
    let FetchError::Refused(_, body) = error else { return None };
    serde_json::from_str(body).ok().filter(|report: &Value| report.get("outcome").is_some())
}

/// Prints to standard error which members the switch is waiting for. Never completes.
async fn print_progress(args: &ModeArgs) -> Result<Value, FetchError> {
    let mut last_printed = String::new();
    loop {
        task::sleep(POLL_INTERVAL).await;
        // `fetch` adds its own timeout to the time given here, which is how long the node is expected to wait.
        let status = fetch(&args.peer.http, Method::GET, "/status", Duration::ZERO).await;
        let Ok(status) = status else { continue };
        let Some(message) = status.get("strong").and_then(progress_message) else { continue };
        if message != last_printed {
            eprintln!("{message}");
            last_printed = message;
        }
    }
}

/// Describes a switch's progress, from the `strong` object of `/status`.
fn progress_message(strong: &Value) -> Option<String> {
    let waits_for = strings(strong.get("waiting_for"));
    if !waits_for.is_empty() {
        return Some(format!("waiting for {}", waits_for.join(", ")));
    }
    // `posture` says how the node answers requests, and `held` means that it pauses them.
    let are_requests_paused = strong.get("posture").and_then(Value::as_str) == Some("held");
    are_requests_paused.then(|| "client requests are paused".to_owned())
}

async fn show_mode(args: &ModeArgs) -> Exit {
    let status = fetch(&args.peer.http, Method::GET, "/status", Duration::ZERO).await;
    let strong = status.map(|status| status["strong"].clone());
    args.peer.http.show(strong, args.json, |strong| strong_text(strong).join("\n") + "\n")
}

/// Returns the strings in a JSON array.
fn strings(list: Option<&Value>) -> Vec<&str> {
    let all = list.and_then(Value::as_array).into_iter().flatten();
    all.filter_map(Value::as_str).collect()
}

/// Formats the `strong` object of `/status`, which describes the log and the mode, as lines.
pub(super) fn strong_text(strong: &Value) -> Vec<String> {
    let text = |name: &str| strong.get(name).and_then(Value::as_str).unwrap_or("-");
    let number = |name: &str| strong.get(name).and_then(Value::as_u64).unwrap_or_default();
    let is_set = |name: &str| strong.get(name).and_then(Value::as_bool) == Some(true);
    let switching = if is_set("switching") { ", a switch is under way" } else { "" };
    let mut lines =
        vec![format!("consistency  {}, epoch {}{switching}", text("mode"), number("epoch"))];
    if let Some(waits) = strong.get("waits").and_then(Value::as_str) {
        lines.push(format!("waits for    {waits}"));
    }
    let voters = strong.get("voters").and_then(Value::as_array).cloned().unwrap_or_default();
    if !voters.is_empty() && (text("mode") != "eventual" || is_set("switching")) {
        let local_progress = match strong.get("applied").and_then(Value::as_u64) {
            Some(slots) => format!("{} applied here", counted(slots, "slot")),
            // This node does not apply the log itself. Show how many of the log's writes it has received (`held`).
            None => {
                format!("{} of its {} here", number("held"), counted(number("written"), "write"))
            }
        };
        lines.push(format!(
            "log          {} committed; {local_progress}",
            counted(number("committed"), "slot")
        ));
        // In eventual mode the voters only decide switches, and no write goes through a primary.
        let primary = if text("mode") == "eventual" { "-" } else { text("primary") };
        lines.push(format!("voters       {}", voters.len()));
        for voter in &voters {
            let voter_field = |name: &str| voter.get(name).and_then(Value::as_str).unwrap_or("?");
            let is_up = voter.get("up").and_then(Value::as_bool) == Some(true);
            // A non-voter may not know which voter is the primary.
            let role = match primary {
                "-" => "voter",
                primary if voter_field("node") == primary => "primary",
                _ => "backup",
            };
            let behind = match voter.get("behind").and_then(Value::as_u64) {
                Some(behind) => format!("{} behind", counted(behind, "slot")),
                None => "no report yet".to_owned(),
            };
            let is_joining = voter.get("joins").and_then(Value::as_bool) == Some(true);
            let state = match (is_up, is_joining) {
                (false, _) => "down".to_owned(),
                (true, true) => "joining: it does not vote yet".to_owned(),
                (true, false) => behind,
            };
            let node = crate::text::short_id(voter_field("node"));
            lines.push(format!("  {:<12} {node}  {role:<7}  {state}", voter_field("name")));
        }
    }
    if let Some(warning) = strong.get("warning").and_then(Value::as_str) {
        lines.push(format!("warning      {warning}"));
    }
    if number("orphans") > 0 {
        lines.push(format!(
            "orphans      {} set aside here: list or apply them with `quorumor orphans`",
            counted(number("orphans"), "write")
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text shows the primary, and which voters are down or behind.
    #[test]
    fn strong_status_is_formatted_as_lines() {
        let strong = serde_json::json!({
            "mode": "strong", "epoch": 3, "switching": false, "primary": "aa",
            "applied": 7, "committed": 9, "written": 12, "orphans": 2, "voter": 0,
            "voters": [
                {"node": "aa", "name": "ada", "up": true, "behind": 1},
                {"node": "bb", "name": "bob", "up": false, "behind": 2},
                {"node": "cc", "name": "cyd", "up": true, "behind": null},
            ],
        });
        let lines = strong_text(&strong);
        assert_eq!(lines[0], "consistency  strong, epoch 3");
        assert_eq!(lines[1], "log          9 slots committed; 7 slots applied here");
        assert_eq!(lines[3], "  ada          aa  primary  1 slot behind");
        assert_eq!(lines[4], "  bob          bb  backup   down");
        assert_eq!(lines[5], "  cyd          cc  backup   no report yet");
        assert!(lines[6].starts_with("orphans      2 "));
    }

    /// A switch's progress names the members that it waits for, or else says that requests are paused.
    #[test]
    fn switch_progress_names_the_awaited_members() {
        let progress_text = |posture: &str, waits_for: &[&str]| {
            progress_message(&serde_json::json!({"posture": posture, "waiting_for": waits_for}))
        };
        let names = ["ada (aa)", "bob (bb)"];
        assert_eq!(
            progress_text("held", &names).as_deref(),
            Some("waiting for ada (aa), bob (bb)")
        );
        assert_eq!(progress_text("direct", &names[..1]).as_deref(), Some("waiting for ada (aa)"));
        assert_eq!(progress_text("held", &[]).as_deref(), Some("client requests are paused"));
        assert_eq!(progress_text("log", &[]), None);
    }
}
