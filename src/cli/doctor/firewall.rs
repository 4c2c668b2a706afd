//! `doctor`'s firewall check, based on the output of `nft` and `iptables`, or of the firewall tool of Windows or macOS.
//!
//! Only root can read the rules. The check evaluates them in order, following jumps to other chains, until a rule
//! decides on the port: either one that names the port, or one without conditions. Other conditions, such as the source
//! address or the interface, are not evaluated, so the findings are worded as hints.

use std::net::SocketAddr;
use std::path::Path;

use super::network::MDNS_PORT;
use super::{Finding, program_output};
use crate::system::advice::{ProgramFirewall, program_firewall};

/// How deep jumps are followed.
const JUMPS_MAX: usize = 8;

/// Checks whether the firewall admits mDNS and the node's port: UDP for peers, and TCP for invitations.
pub(super) fn check_firewall(listen: SocketAddr) -> Vec<Finding> {
    if listen.ip().is_loopback() {
        return Vec::new();
    }
    if let Some(firewall) = std::env::current_exe().ok().and_then(|it| program_firewall(&it)) {
        return vec![check_program_firewall(firewall)];
    }
    let [nft, iptables] =
        match [program_output("nft", &["list", "ruleset"]), program_output("iptables", &["-S"])] {
            [None, None] => {
                return vec![Finding::skipped(
                    "firewall",
                    "reading its rules takes root, and nft or iptables",
                )];
            }
            rules => rules.map(Option::unwrap_or_default),
        };
    if nft.trim().is_empty() && iptables.trim().is_empty() {
        return vec![Finding::ok("firewall", "no rules in this network namespace")];
    }
    // If a front end manages the rules, the fix must use it. `port_finding` fills in PORT, and KIND with the protocol.
    let manager_command = if nft.contains("ufw-") || iptables.contains("ufw-") {
        Some("ufw allow PORT/KIND")
    } else if Path::new("/run/firewalld").exists() {
        Some("firewall-cmd --permanent --add-port=PORT/KIND; firewall-cmd --reload")
    } else {
        None
    };
    let check_port = |(protocol, port)| {
        let mut chains = iptables_chains(&iptables, protocol);
        let has_iptables_rules = !chains.is_empty();
        // Both tools list the rules that `iptables` created. Keep only the copy from `iptables`, so that the fix uses
        // its syntax.
        let is_not_duplicate = |chain: &Chain| {
            !(has_iptables_rules && chain.table == "ip filter" && chain.name == "INPUT")
        };
        chains.extend(nft_chains(&nft, protocol).into_iter().filter(is_not_duplicate));
        port_finding(&chains, protocol, port, manager_command)
    };
    [("udp", listen.port()), ("udp", MDNS_PORT), ("tcp", listen.port())].map(check_port).into()
}

/// Checks the firewall of Windows or macOS, whose rules name programs instead of ports.
fn check_program_firewall(
    ProgramFirewall { query, program_path, allow_command }: ProgramFirewall,
) -> Finding {
    let (tool, arguments) = query;
    let rules = program_output(tool, arguments).unwrap_or_default();
    if admits(&rules, &program_path) {
        Finding::ok("firewall", "it admits this program")
    } else {
        Finding::warn(
            "firewall",
            "no rule that admits this program was seen",
            format!("if peers cannot connect: {allow_command}"),
        )
    }
}

/// Whether a per-program firewall's list admits `program`. On macOS, the line after a program may say that it is
/// blocked, state 0 means that the firewall is off, and state 2 blocks everything.
fn admits(rules: &str, program: &str) -> bool {
    let rules = rules.to_lowercase();
    if rules.contains("state = 0") {
        return true;
    }
    let Some((_, after)) = rules.split_once(&program.to_lowercase()) else { return false };
    !rules.contains("state = 2")
        && !after.lines().take(2).any(|line| line.contains("block incoming"))
}

/// Reports whether `chains` block a port. The fix is `manager_command` if there is one, and otherwise a rule for the
/// blocking chain.
fn port_finding(
    chains: &[Chain],
    protocol: &str,
    port: u16,
    manager_command: Option<&str>,
) -> Finding {
    let protocol_name = protocol.to_uppercase();
    let Some((chain, reason)) = find_blocking_chain(chains, port) else {
        return Finding::ok(
            "firewall",
            format!("no visible rule blocks {protocol_name} port {port}"),
        );
    };
    let description = match reason {
        BlockReason::PortRule(rule) => {
            format!("{protocol_name} port {port} is closed by `{rule}` ({chain})")
        }
        BlockReason::CatchAll => {
            format!(
                "packets from outside are dropped, and nothing lets {protocol_name} port {port} in ({chain})"
            )
        }
    };
    let direct_command = match chain.table.as_str() {
        IPTABLES => format!("iptables -I {} -p KIND --dport PORT -j ACCEPT", chain.name),
        table => format!("nft insert rule {table} {} KIND dport PORT accept", chain.name),
    };
    let command = manager_command
        .unwrap_or(&direct_command)
        .replace("PORT", &port.to_string())
        .replace("KIND", protocol);
    Finding::warn("firewall", description, format!("if peers cannot connect: `{command}`"))
}

/// The placeholder table name of chains that come from `iptables`.
const IPTABLES: &str = "iptables";

/// A list of rules that are evaluated in order.
#[derive(Debug, PartialEq, Eq)]
struct Chain {
    /// The table's family and name.
    table: String,
    name: String,
    /// Whether this chain is an entry point for incoming packets.
    is_input: bool,
    /// Whether the chain's default policy is to drop.
    drops_by_default: bool,
    rules: Vec<Rule>,
}

impl std::fmt::Display for Chain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.table, self.name)
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Rule {
    text: String,
    /// The inclusive ranges of destination ports that the rule matches, if it names any.
    ports: Option<Vec<(u16, u16)>>,
    /// Whether the rule has a condition beyond the protocol.
    has_condition: bool,
    verdict: Verdict,
}

/// What a rule does with a packet that matches it.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// Nothing, as with a rule that only counts or logs.
    None,
    Accept,
    Drop,
    Jump(String),
}

/// Why a port is blocked.
#[derive(Debug, PartialEq, Eq)]
enum BlockReason {
    /// This rule names the port and drops it.
    PortRule(String),
    /// An unconditional rule or the default policy drops it.
    CatchAll,
}

/// Returns the first input chain that blocks a port, and the reason.
fn find_blocking_chain(chains: &[Chain], port: u16) -> Option<(&Chain, BlockReason)> {
    chains.iter().filter(|chain| chain.is_input).find_map(|chain| {
        let (is_after_conditional_jump, depth) = (false, 0);
        let by_policy = if chain.drops_by_default { Err(BlockReason::CatchAll) } else { Ok(()) };
        let decided =
            evaluate(chains, chain, port, is_after_conditional_jump, depth).unwrap_or(by_policy);
        decided.err().map(|reason| (chain, reason))
    })
}

/// Evaluates a chain for a port. Returns `Ok` if a rule accepts the port, `Err` if one drops it, and `None` if no rule
/// decides.
///
/// Whether a packet meets a jump's condition is unknown. So after a conditional jump, only the rules that name the port
/// can decide.
fn evaluate(
    chains: &[Chain],
    chain: &Chain,
    port: u16,
    is_after_conditional_jump: bool,
    depth: usize,
) -> Option<Result<(), BlockReason>> {
    chain.rules.iter().find_map(|rule| {
        let names_port = match &rule.ports {
            Some(ports) if !ports.iter().any(|(from, to)| (*from..=*to).contains(&port)) => {
                return None;
            }
            ports => ports.is_some(),
        };
        let can_decide = names_port || !(rule.has_condition || is_after_conditional_jump);
        match &rule.verdict {
            Verdict::Accept if can_decide => Some(Ok(())),
            Verdict::Drop if names_port => Some(Err(BlockReason::PortRule(rule.text.clone()))),
            Verdict::Drop if can_decide => Some(Err(BlockReason::CatchAll)),
            Verdict::Jump(to) if depth < JUMPS_MAX => {
                let mut chains_in_table = chains.iter().filter(|it| it.table == chain.table);
                let target_chain = chains_in_table.find(|it| it.name == *to)?;
                evaluate(
                    chains,
                    target_chain,
                    port,
                    is_after_conditional_jump || (rule.has_condition && !names_port),
                    depth + 1,
                )
            }
            _ => None,
        }
    })
}

/// The `nft` keywords that begin a statement, such as a counter, rather than a condition.
const STATEMENT_KEYWORDS: &[&str] = &["counter", "log", "limit", "reject"];

/// Parses the output of `nft list ruleset`.
fn nft_chains(text: &str, protocol: &str) -> Vec<Chain> {
    let (mut chains, mut table) = (Vec::<Chain>::new(), None);
    let mut in_chain = false;
    for line in text.lines().map(str::trim) {
        let tokens: Vec<&str> = line.split_whitespace().collect();
        match tokens.as_slice() {
            ["table", family, name, "{"] => {
                table =
                    matches!(*family, "ip" | "ip6" | "inet").then(|| format!("{family} {name}"));
            }
            ["chain", name, "{"] => {
                in_chain = table.is_some();
                if let Some(table) = &table {
                    let (table, name) = (table.clone(), (*name).to_owned());
                    let rules = Vec::new();
                    chains.push(Chain {
                        table,
                        name,
                        is_input: false,
                        drops_by_default: false,
                        rules,
                    });
                }
            }
            ["}"] => in_chain = false,
            _ if !in_chain => {}
            ["type", ..] => {
                if let Some(chain) = chains.last_mut() {
                    chain.is_input = line.contains("hook input");
                    chain.drops_by_default = line.contains("policy drop");
                }
            }
            tokens => {
                if let Some(chain) = chains.last_mut().filter(|_| !tokens.is_empty()) {
                    chain.rules.push(nft_rule(line, tokens, protocol));
                }
            }
        }
    }
    chains
}

/// Parses one rule. Its ports count only if they are for `protocol`, or for any transport header (`th dport`).
fn nft_rule(text: &str, tokens: &[&str], protocol: &str) -> Rule {
    let token_after = |token: &str| {
        let index = tokens.iter().position(|it| *it == token)?;
        tokens.get(index + 1).map(|next| (*next).to_owned())
    };
    let jump = token_after("jump").or_else(|| token_after("goto"));
    let verdict = match jump {
        Some(chain) => Verdict::Jump(chain),
        None if tokens.contains(&"accept") => Verdict::Accept,
        None if tokens.contains(&"drop") || tokens.contains(&"reject") => Verdict::Drop,
        None => Verdict::None,
    };
    let dport_index = tokens
        .windows(2)
        .position(|pair| matches!(pair, [kind, "dport"] if [protocol, "th"].contains(kind)));
    let ports = dport_index.and_then(|index| {
        let rest = tokens.get(index + 2..)?;
        // The value is one token, or a set in braces.
        let end =
            if rest.first() == Some(&"{") { rest.iter().position(|it| *it == "}")? } else { 1 };
        parse_port_ranges(rest.get(..end)?)
    });
    let first = tokens.first().copied().unwrap_or_default();
    // A rule lists its conditions first. So it is unconditional if it begins with a statement, a verdict, or a match of
    // only the protocol.
    let has_condition = !(STATEMENT_KEYWORDS.contains(&first)
        || matches!(first, "accept" | "drop" | "jump" | "goto")
        || tokens.starts_with(&["meta", "l4proto", protocol])
        || tokens.starts_with(&["ip", "protocol", protocol]));
    // If the ports cannot be parsed, as in `udp dport @named_set`, `ports` is `None` and the match counts as an unknown
    // condition.
    Rule { text: text.to_owned(), ports, has_condition, verdict }
}

/// Parses ports and port ranges in the syntax of `nft` or `iptables`. Returns `None` if there are none.
fn parse_port_ranges(tokens: &[&str]) -> Option<Vec<(u16, u16)>> {
    let number = |token: &str| match token {
        "mdns" => Some(MDNS_PORT),
        token => token.parse().ok(),
    };
    let ranges: Vec<_> = tokens
        .iter()
        .flat_map(|token| token.split(','))
        .filter_map(|token| {
            let (from, to) = token.split_once(['-', ':']).unwrap_or((token, token));
            number(from).zip(number(to))
        })
        .collect();
    (!ranges.is_empty()).then_some(ranges)
}

/// Parses the output of `iptables -S`.
fn iptables_chains(text: &str, protocol: &str) -> Vec<Chain> {
    let mut chains: Vec<Chain> = Vec::new();
    for line in text.lines() {
        let tokens: Vec<&str> = line.split_whitespace().collect();
        match tokens.as_slice() {
            ["-P" | "-N", name, policy @ ..] => chains.push(Chain {
                table: IPTABLES.to_owned(),
                name: (*name).to_owned(),
                is_input: *name == "INPUT",
                drops_by_default: policy.first() == Some(&"DROP"),
                rules: Vec::new(),
            }),
            ["-A", name, tokens @ ..] => {
                if let Some(chain) = chains.iter_mut().find(|chain| chain.name == *name) {
                    chain.rules.push(iptables_rule(line, tokens, protocol));
                }
            }
            _ => {}
        }
    }
    chains
}

fn iptables_rule(text: &str, tokens: &[&str], protocol: &str) -> Rule {
    let token_after = |wanted: &[&str]| {
        let index = tokens.iter().position(|token| wanted.contains(token))?;
        tokens.get(index + 1).copied()
    };
    let verdict = match token_after(&["-j", "-g"]) {
        Some("ACCEPT") => Verdict::Accept,
        Some("DROP" | "REJECT") => Verdict::Drop,
        Some(chain) => Verdict::Jump(chain.to_owned()),
        None => Verdict::None,
    };
    let matches_protocol = token_after(&["-p"]) == Some(protocol);
    let ports = token_after(&["--dport", "--dports"]).filter(|_| matches_protocol);
    let ports = ports.and_then(|ports| parse_port_ranges(&[ports]));
    // Skip `-p PROTOCOL`. Any other option before the target is a condition.
    let rest = if matches_protocol { tokens.get(2..).unwrap_or_default() } else { tokens };
    let has_condition = !matches!(rest.first(), Some(&"-j" | &"-g"));
    Rule { text: text.to_owned(), ports, has_condition, verdict }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an `nft` ruleset whose input chain has these `rules` and this default `policy`. A second chain, `more`,
    /// drops port 7500 and accepts port 7501.
    fn nft(rules: &str, policy: &str) -> String {
        format!(
            "table inet guard {{\n\tchain entry {{\n\t\ttype filter hook input priority filter; \
             policy {policy};\n\t\tiif \"lo\" accept\n\t\tct state established,related accept\n\
             {rules}\t}}\n\tchain more {{\n\t\tudp dport 7500 drop\n\t\tudp dport 7501 accept\n\t}}\n}}\n"
        )
    }

    /// Whether a ruleset of either tool admits UDP packets to `port`.
    fn is_open(text: &str, port: u16) -> bool {
        let chains = if text.starts_with('-') {
            iptables_chains(text, "udp")
        } else {
            nft_chains(text, "udp")
        };
        find_blocking_chain(&chains, port).is_none()
    }

    #[test]
    fn the_first_rule_that_names_a_port_decides() {
        for (rules, policy, port, open) in [
            ("\t\tudp dport 7400 drop\n", "accept", 7400, false),
            ("\t\tudp dport 7400 drop\n", "accept", 740, true),
            ("\t\tudp dport 7400 accept\n", "drop", 7400, true),
            ("\t\tudp dport 7400 accept\n", "drop", 5353, false),
            ("\t\ttcp dport 7400 accept\n", "drop", 7400, false),
            ("\t\tudp dport { 5353, 7400 } counter packets 0 bytes 0 accept\n", "drop", 7400, true),
            ("\t\tudp dport 7000-7999 accept\n", "drop", 7400, true),
            ("\t\tudp dport mdns reject\n", "accept", 5353, false),
            ("\t\tudp dport 7400 accept\n\t\tudp dport 7400 drop\n", "drop", 7400, true),
            ("\t\tudp dport 7400 drop\n\t\tudp dport 7400 accept\n", "drop", 7400, false),
            ("\t\tip saddr 10.0.0.0/8 udp dport 7400 accept\n", "drop", 7400, true),
            ("\t\tip saddr 192.0.2.1 drop\n", "accept", 7400, true),
            (
                "\t\tcounter packets 0 bytes 0 drop\n\t\tudp dport 7400 accept\n",
                "accept",
                7400,
                false,
            ),
            ("\t\tmeta l4proto udp drop\n", "accept", 7400, false),
            ("\t\tjump more\n", "accept", 7500, false),
            ("\t\tjump more\n", "drop", 7501, true),
            ("\t\tjump more\n", "drop", 7502, false),
            ("\t\tiifname \"eth0\" jump more\n", "accept", 7500, false),
        ] {
            assert_eq!(is_open(&nft(rules, policy), port), open, "{rules} {policy} {port}");
        }
        let forward = nft("\t\tdrop\n", "drop").replace("hook input", "hook forward");
        assert!(is_open(&forward, 7400));
        for (rules, port, open) in [
            ("-P INPUT DROP\n-A INPUT -p udp -m udp --dport 7400 -j ACCEPT\n", 7400, true),
            ("-P INPUT DROP\n-A INPUT -p udp -m udp --dport 7400 -j ACCEPT\n", 740, false),
            ("-P INPUT DROP\n-A INPUT -p tcp -m tcp --dport 7400 -j ACCEPT\n", 7400, false),
            ("-P INPUT ACCEPT\n-A INPUT -p udp -m udp --dport 7400 -j DROP\n", 7400, false),
            (
                "-P INPUT ACCEPT\n-A INPUT -p udp -m multiport --dports 1,7000:7999 -j REJECT\n",
                7400,
                false,
            ),
            ("-P INPUT ACCEPT\n-A INPUT -s 192.0.2.1/32 -j DROP\n", 7400, true),
            (
                "-P INPUT ACCEPT\n-A INPUT -j REJECT --reject-with icmp-port-unreachable\n",
                7400,
                false,
            ),
            ("-P INPUT ACCEPT\n-N own\n-A INPUT -j own\n-A own -j DROP\n", 7400, false),
            ("-P INPUT ACCEPT\n", 7400, true),
        ] {
            assert_eq!(is_open(rules, port), open, "{rules} {port}");
        }
    }

    #[test]
    fn the_join_port_is_checked_against_tcp_rules() {
        let fix =
            |rule| port_finding(&nft_chains(&nft(rule, "drop"), "tcp"), "tcp", 7400, None).fix;
        assert!(fix("udp dport 7400 accept\n").unwrap().contains("tcp dport 7400 accept"));
        assert_eq!(fix("tcp dport 7400 accept\n"), None);
    }

    #[test]
    fn a_listed_program_may_be_blocked() {
        let list = "1 : /a/quorumor \n ( Block incoming connections )\n2 : /b/quorumor \n (Allow incoming connections)";
        assert_eq!(
            ["/a/quorumor", "/b/quorumor", "/c"].map(|it| admits(list, it)),
            [false, true, false]
        );
        assert!(!admits(&format!("Firewall is blocking all. (State = 2)\n{list}"), "/b/quorumor"));
        let off = format!("Firewall is disabled. (State = 0)\n{list}");
        assert!(admits(&off, "/a/quorumor") && admits(&off, "/c"));
    }

    /// The fix names the actual table and chain, or uses the tool that manages the rules.
    #[test]
    fn the_fix_fits_the_rules() {
        let dropped = nft_chains(&nft("\t\tudp dport 7400 drop\n", "accept"), "udp");
        let found = port_finding(&dropped, "udp", 7400, None);
        assert!(found.what.contains("`udp dport 7400 drop`"), "{found:?}");
        let fix = found.fix.unwrap();
        assert!(fix.contains("nft insert rule inet guard entry udp dport 7400 accept"), "{fix}");
        let dropped = iptables_chains("-P INPUT DROP\n", "udp");
        let fix = port_finding(&dropped, "udp", 7400, None).fix.unwrap();
        assert!(fix.contains("iptables -I INPUT -p udp --dport 7400 -j ACCEPT"), "{fix}");
        let fix = port_finding(&dropped, "udp", 7400, Some("ufw allow PORT/udp")).fix.unwrap();
        assert!(fix.contains("ufw allow 7400/udp"), "{fix}");
        assert_eq!(port_finding(&[], "udp", 7400, None).fix, None);
    }
}
