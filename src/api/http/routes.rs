//! Checks each HTTP request and routes it to its handler. The short handlers are in this file too.

use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};

use super::access::Denial;
use super::query::{Query, unreadable};
use super::response::{Body, json, left_cluster, text};
use super::shared::Caller;
use super::{bulk, dashboard, faults, metrics};
use crate::protocol::command::operation::Mode;
use crate::protocol::strong::VOTERS_MAX;
use crate::server::admin::{diagnosis, ready};
use crate::server::{
    AbsentMember, Agreement, Layout, LeaveError, MemberError, MemberState, MemberStatus, Node,
    SwitchOptions, SwitchReport,
};
use crate::text::time::parse_duration;

/// The header that a POST needs, with any value. A page of another site cannot make a browser send it.
pub(crate) const HEADER: &str = "x-quorumor";

/// The longest time that `/agreement` and `/shards` wait.
pub(crate) const WITHIN_MAX: Duration = Duration::from_secs(120);

/// How long a leaving node waits for a peer to hold all of its writes.
const LEAVE_TIME_MAX: Duration = Duration::from_secs(10);

/// The query syntax of `/mode`, for error messages.
const MODE_QUERY: &str =
    "/mode?to=eventual, or /mode?to=strong with &without=ID and &voters=N; both with &dry-run";

const NO_INVITATION: &str = "this node has no secret to share: restart it with --create, or with its cluster's --secret-file\n";

/// The list of routes that a client other than a browser gets at `/`.
const INDEX: &str = "quorumor\n\n/health      ok while the node runs\n\
    /ready       ok if the next node may be restarted, 503 and the reason otherwise\n\
    /ready?clients  the same, and 503 unless this node serves keys\n/status      status as JSON\n\
    /members     the cluster's members\n\
    /shards      where the shards are; ?within=5s waits for moves to end\n\
    /agreement   whether all live peers hold the same data; ?within=5s waits for it\n\
    /orphans     writes that a switch of the mode has left out\n\
    /conflicts   writes that lost to a concurrent write, with their values\n\
    /invitation  used by quorumor invite\n\
    /metrics     Prometheus metrics\n/backup      all data, as a stream; ?local: only this node's replicas\n\n\
    POST with the header X-Quorumor: 1\n/restore     restores a backup\n\
    /retire      retires a member that is down; ?node=ID\n\
    /leave       the node leaves the cluster and stops\n\
    /stay        cancels the leave of a partitioned node\n\
    /mode        switches the consistency mode; ?to=strong, with &without=ID, &dry-run\n\
    /recover     continues with the survivors after the majority is lost; ?to=MODE, &dry-run, &accept-loss\n\
    /links       sets link faults, and lists them on GET; see `quorumor link --help`\n\
    /inspect     what each replica holds of a key; used by quorumor get --all\n\
    /probe       used by quorumor compare --attach\n\
    /conflicts/list, /conflicts/clear  list or drop records of conflicts; send {} or {\"key\": KEY}\n\
    /orphans/apply  applies the writes in /orphans; ?overwrite: also over newer writes\n\
    /dismiss     discards the writes in /orphans; ?count=N, their current number\n";

/// Handles a request and adds the security headers to the response.
pub(super) async fn answer(
    node: &Node,
    caller: &Caller,
    request: Request<Incoming>,
) -> Response<Body> {
    with_security_headers(match rejection(node, caller, &request) {
        Some(refusal) => refusal,
        None => route(node, caller, request).await,
    })
}

/// Returns an error response if the access rules, the node's state, the method or a missing header forbid the request.
fn rejection(node: &Node, caller: &Caller, request: &Request<Incoming>) -> Option<Response<Body>> {
    if let Err(denial) = caller.shared.access.check(request, || caller.is_local()) {
        return Some(denial_response(denial, request));
    }
    if node.is_closed() {
        return Some(text(StatusCode::SERVICE_UNAVAILABLE, "the node has been closed\n"));
    }
    let path = request.uri().path();
    // An offline node is one that `quorumor link stop` has stopped: it still runs, but has no links.
    if node.net().is_offline() && !is_served_while_stopped(path) {
        let reason = format!(
            "this peer is stopped: start it with `quorumor link start {}`, or use another peer\n",
            node.name()
        );
        return Some(text(StatusCode::SERVICE_UNAVAILABLE, reason));
    }
    let needs_post = match path {
        "/restore" | "/retire" | "/leave" | "/stay" | "/mode" | "/dismiss" | "/recover"
        | "/probe" | "/orphans/apply" | "/inspect" | "/conflicts/list" | "/conflicts/clear" => true,
        "/links" | "/invitation" => request.method() == Method::POST,
        _ => faults::is_route(path) || dashboard::takes_post(path),
    };
    let is_method_allowed = if needs_post {
        request.method() == Method::POST
    } else {
        request.method() == Method::GET || request.method() == Method::HEAD
    };
    if !is_method_allowed {
        let allowed_method = if needs_post { "POST" } else { "GET" };
        let mut response =
            text(StatusCode::METHOD_NOT_ALLOWED, format!("use {allowed_method} for {path}\n"));
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed_method));
        return Some(response);
    }
    if needs_post && !request.headers().contains_key(HEADER) {
        return Some(text(
            StatusCode::FORBIDDEN,
            "a POST needs the header X-Quorumor: 1, so that no page in a browser can send it: with \
             curl, -H 'X-Quorumor: 1'; or use the commands quorumor mode, orphans, restore, retire and leave\n",
        ));
    }
    None
}

/// Whether a node that `quorumor link stop` has stopped still serves `path`. It keeps the routes needed to view the
/// cluster and to start the node again.
fn is_served_while_stopped(path: &str) -> bool {
    let is_dashboard = path == "/" || path.starts_with("/dashboard/");
    (is_dashboard && path != "/dashboard/compare") || faults::is_route(path) || path == "/inspect"
}

fn denial_response(denial: Denial, request: &Request<Incoming>) -> Response<Body> {
    let reason = format!("{denial}\n");
    match denial {
        Denial::Host | Denial::Remote => text(StatusCode::FORBIDDEN, reason),
        Denial::MissingPassword | Denial::WrongPassword => {
            let mut response = text(StatusCode::UNAUTHORIZED, reason);
            // The dashboard asks for the password itself, and a Basic challenge would make the
            // browser ask as well.
            let is_from_page_script = request.headers().contains_key(header::ORIGIN)
                || request.uri().path().starts_with("/dashboard/");
            let challenge = HeaderValue::from_static(if is_from_page_script {
                r#"Bearer realm="quorumor""#
            } else {
                r#"Basic realm="quorumor", charset="UTF-8""#
            });
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
            response
        }
    }
}

async fn route(node: &Node, caller: &Caller, request: Request<Incoming>) -> Response<Body> {
    let query = &Query::of(request.uri());
    match request.uri().path() {
        "/" if dashboard::wants_page(&request) => dashboard::page(),
        path if path.starts_with("/dashboard/") => dashboard::answer(node, caller, request).await,
        path if faults::is_route(path) => {
            faults::answer(&caller.shared.dashboard.cluster, request).await
        }
        "/" => text(StatusCode::OK, INDEX),
        "/health" => text(StatusCode::OK, "ok\n"),
        "/ready" => ready(node, query.pairs().any(|(name, _)| name == "clients")).await,
        "/status" => super::status::answer(node),
        "/members" => json(StatusCode::OK, &node.members()),
        "/shards" => match parse_within(query, Duration::ZERO) {
            Ok(within) => super::shards::answer(node, within).await,
            Err(error) => text(StatusCode::BAD_REQUEST, error),
        },
        "/invitation" if request.method() == Method::POST => {
            // `quorumor invite` replaces the invitation that `--create` has opened, so tell the old invitation's task
            // to end it. That task listens for the signal only while its invitation is open.
            let was_open = caller.shared.invitation_replaced.notify(usize::MAX) > 0;
            json(StatusCode::OK, &serde_json::json!({ "ended": was_open }))
        }
        "/invitation" => match caller.shared.invitation.get() {
            Some(description) => json(StatusCode::OK, description),
            None => text(StatusCode::CONFLICT, NO_INVITATION),
        },
        "/conflicts" | "/conflicts/list" | "/conflicts/clear" => {
            super::conflicts::answer(node, caller, request).await.unwrap_or_else(Into::into)
        }
        "/inspect" => {
            let result = dashboard::inspect(&caller.shared.dashboard.cluster, request.into_body());
            result.await.unwrap_or_else(Into::into)
        }
        "/orphans" => bulk::orphans(node, caller),
        "/orphans/apply" => bulk::apply_orphans(node, caller, query),
        "/recover" => super::recover::answer(node, query).await,
        "/probe" => super::probe::answer(node, request.into_body()).await,
        "/dismiss" => dismiss(node, query),
        "/mode" => match parse_mode_query(query) {
            Ok((to, options)) => mode(node, to, &options).await,
            Err(error) => text(StatusCode::BAD_REQUEST, error),
        },
        "/metrics" => metrics::answer(node, request.headers()),
        "/agreement" => match parse_within(query, Duration::from_secs(1)) {
            Ok(within) => agreement(node, within).await,
            Err(error) => text(StatusCode::BAD_REQUEST, error),
        },
        "/backup" => bulk::backup(node, caller, query).await,
        "/restore" => bulk::restore(node, caller, request.into_body()).await,
        "/retire" => match query.only("node", "/retire?node=ID") {
            Ok(Some(name_or_id)) => retire(node, name_or_id),
            Ok(None) => {
                text(StatusCode::BAD_REQUEST, "missing node: use /retire?node=ID, as in /members\n")
            }
            Err(error) => text(StatusCode::BAD_REQUEST, error),
        },
        "/leave" => match super::shards::shards_to_drain(node) {
            Some(shards) => super::shards::leave(node, shards, query).await,
            None => leave(node).await,
        },
        "/stay" => super::shards::stay(node).await,
        _ => text(StatusCode::NOT_FOUND, format!("no such page; available pages:\n\n{INDEX}")),
    }
}

/// Handles `/ready`. A node that is waiting for more nodes counts as ready, because some deployments start a node only
/// once the previous one is ready. That does not hold for a load balancer, which asks `for_clients`.
async fn ready(node: &Node, for_clients: bool) -> Response<Body> {
    let (unready_reason, diagnosis) = (node.unready().await, diagnosis::of(node.admin()));
    match unready_reason {
        None if !ready::refuses_keys(node.admin()) => text(StatusCode::OK, "ok\n"),
        None if for_clients => text(StatusCode::SERVICE_UNAVAILABLE, format!("{diagnosis}\n")),
        None => text(StatusCode::OK, format!("ok, but not serving clients yet\n{diagnosis}\n")),
        Some(reason) if diagnosis.is_serving() => {
            text(StatusCode::SERVICE_UNAVAILABLE, reason + "\n")
        }
        Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{diagnosis}\n{reason}\n")),
    }
}

/// The response of `/retire`: the retired member, and the consequences for the cluster.
#[derive(serde::Serialize)]
struct Retired {
    #[serde(flatten)]
    member: MemberStatus,
    /// A warning about the voters or the redundancy of shards.
    warning: Option<String>,
    /// Whether strong mode is stuck, because a departed member still counts as a voter and too few voters are up to
    /// remove it.
    is_missed: bool,
    /// Set if this node was in a minority. If that minority now switches to strong mode, it becomes a separate cluster.
    caution: Option<&'static str>,
}

/// Handles `/dismiss`: discards the orphans, provided that their number still equals the `count` that the operator
/// reviewed.
fn dismiss(node: &Node, query: &Query) -> Response<Body> {
    let count = query.only("count", "").ok().flatten().and_then(|count| count.parse().ok());
    match count.map(|count| (count, node.dismiss_orphans(count))) {
        Some((dismissed, true)) => {
            json(StatusCode::OK, &serde_json::json!({ "dismissed": dismissed }))
        }
        Some((_, false)) => {
            text(StatusCode::CONFLICT, "the number of orphans has changed: check /orphans again\n")
        }
        None => text(
            StatusCode::BAD_REQUEST,
            "missing count: use /dismiss?count=N, with the number of writes in /orphans\n",
        ),
    }
}

fn retire(node: &Node, name_or_id: &str) -> Response<Body> {
    let caution = node.admin().members.split_warning();
    match node.retire(name_or_id) {
        // `needs_who_is_gone` is the condition that `Retired::is_missed` describes.
        Ok(member) => {
            let (warning, is_missed) = (node.warning(), node.needs_who_is_gone());
            json(StatusCode::OK, &Retired { member, warning, is_missed, caution })
        }
        Err(error) => member_error_response(&error),
    }
}

/// Builds the error response for a member that cannot be retired or left out of a switch.
fn member_error_response(error: &MemberError) -> Response<Body> {
    let status = match error {
        MemberError::Unknown { .. } => StatusCode::NOT_FOUND,
        MemberError::Ambiguous { .. } => StatusCode::BAD_REQUEST,
        MemberError::Itself { .. } | MemberError::IsUp { .. } => StatusCode::CONFLICT,
        MemberError::Unwritable { .. } => StatusCode::SERVICE_UNAVAILABLE,
    };
    text(status, format!("{error}\n"))
}

/// Handles `/mode`: switches the mode and reports the outcome.
async fn mode(node: &Node, to: Mode, options: &SwitchOptions) -> Response<Body> {
    #[derive(serde::Serialize)]
    struct Report {
        #[serde(flatten)]
        report: SwitchReport,
        /// If the switch was refused as `unreachable`: the members to leave out so that it can succeed.
        without: Vec<AbsentMember>,
    }
    match node.switch_mode(to, options).await {
        Ok(report) => {
            let status = match report.outcome {
                "done" | "already" | "possible" => StatusCode::OK,
                "unsupported" => StatusCode::BAD_REQUEST,
                "no-member" => StatusCode::NOT_FOUND,
                "cannot-leave-out" | "underway" | "aborted" => StatusCode::CONFLICT,
                "unreachable" | "no-quorum" => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::GATEWAY_TIMEOUT,
            };
            json(status, &Report { without: node.absent_members(options, &report), report })
        }
        Err(error) => member_error_response(&error),
    }
}

/// Parses the query of `/mode` into the target mode and the switch options.
fn parse_mode_query(query: &Query) -> Result<(Mode, SwitchOptions), String> {
    let (mut to, mut options) = (None, SwitchOptions::default());
    for pair in query.pairs() {
        match pair {
            ("to", mode) => to = Some(mode.parse::<Mode>().map_err(|error| format!("{error}\n"))?),
            ("without", node) => options.without.push(node.to_owned()),
            ("voters", number) => match number.parse() {
                Ok(voters @ 1..=VOTERS_MAX) => options.voters = Some(voters),
                _ => return Err(format!("{number:?} voters: expected 1 to {VOTERS_MAX}\n")),
            },
            ("dry-run", "") => options.dry_run = true,
            _ => return Err(unreadable(pair, MODE_QUERY)),
        }
    }
    match to {
        Some(Mode::Eventual) if !options.without.is_empty() || options.voters.is_some() => Err(
            "a switch to eventual mode waits for no member, and has no voters: leave out &without \
             and &voters\n"
                .to_owned(),
        ),
        Some(to) => Ok((to, options)),
        None => Err(format!("missing mode: expected {MODE_QUERY}\n")),
    }
}

async fn leave(node: &Node) -> Response<Body> {
    match node.leave(LEAVE_TIME_MAX).await {
        Ok(()) => left_cluster(node),
        Err(error) => {
            let status = match error {
                LeaveError::NotCovered { .. } | LeaveError::StillVotes { .. } => {
                    StatusCode::GATEWAY_TIMEOUT
                }
                LeaveError::Alone | LeaveError::Leaving | LeaveError::Needed { .. } => {
                    StatusCode::CONFLICT
                }
            };
            text(status, format!("{error}\n"))
        }
    }
}

/// Waits for the live peers to agree, and lists the members that could not be compared.
async fn agreement(node: &Node, within: Duration) -> Response<Body> {
    #[derive(serde::Serialize)]
    struct Report {
        #[serde(flatten)]
        agreement: Agreement,
        unreachable: Vec<MemberStatus>,
        #[serde(skip_serializing_if = "Option::is_none")]
        layout: Option<Layout>,
    }
    let agreement = node.agreement(Instant::now() + within).await;
    let mut unreachable = node.members();
    // `theirs` has an entry for each peer that was asked. Keep the members that were asked but sent no summary of their
    // data (`holds` is `None`), and those that were not asked because they are down.
    unreachable.retain(|member| {
        let peer_report = agreement.theirs.iter().find(|it| it.node.to_string() == member.node);
        peer_report
            .map_or(member.state == MemberState::Down, |peer_report| peer_report.holds.is_none())
    });
    json(StatusCode::OK, &Report { agreement, unreachable, layout: node.layout() })
}

/// Parses a `within=DURATION` query.
fn parse_within(query: &Query, default: Duration) -> Result<Duration, String> {
    let usage = format!("within=5s, at most {WITHIN_MAX:?}");
    let Some(text) = query.only("within", &usage)? else { return Ok(default) };
    let within = parse_duration(text).ok().filter(|it| *it <= WITHIN_MAX);
    within.ok_or_else(|| unreadable(("within", text), &usage))
}

fn with_security_headers(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    let fixed = [
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in fixed {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_switch_to_strong_mode_accepts_without_and_voters() {
        let without = vec!["ada".to_owned()];
        let options = SwitchOptions { without, voters: Some(3), dry_run: false };
        let strong =
            parse_mode_query(&Query::of(&"/?to=strong&without=ada&voters=3".parse().unwrap()));
        assert_eq!(strong, Ok((Mode::Strong, options)));
        for query in ["to=eventual&without=ada", "to=eventual&voters=3", "to=strong&voters=10"] {
            assert!(
                parse_mode_query(&Query::of(&format!("/?{query}").parse().unwrap())).is_err(),
                "{query}"
            );
        }
    }

    #[test]
    fn within_is_parsed_and_bounded() {
        let parse = |query: &str| {
            parse_within(&Query::of(&format!("/?{query}").parse().unwrap()), Duration::from_secs(1))
        };
        assert_eq!(parse(""), Ok(Duration::from_secs(1)));
        assert_eq!(parse("within=250ms"), Ok(Duration::from_millis(250)));
        for query in ["within=", "within=1h", "x=1s", "within=-1s"] {
            assert!(parse(query).is_err(), "{query}");
        }
    }
}
