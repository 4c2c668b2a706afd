//! Matches the replies of a user's node program with the clients' requests, and says why a reply is missing or wrong.
//!
//! The messages are those of Maelstrom, the test harness of Gossip Glomers. A request has a `type` and a `msg_id`. Its
//! reply has the type with `_ok` appended, or `error`, and that id as `in_reply_to`. Replies that are usable here but
//! that Maelstrom would reject are noted, so that `compare --challenge` can report them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::network::{Network, Reply};
use super::processes::{Failure, excerpt};
use crate::protocol::profile::topology::Graph;

/// A request that was sent to a node. `T` says why the client sent it.
#[derive(Clone, Copy)]
pub(super) struct Request<T> {
    pub(super) purpose: T,
    /// The message's `type`, such as `read`.
    pub(super) kind: &'static str,
    pub(super) node: usize,
    pub(super) sent_at: Duration,
}

/// The requests of all clients of a run.
pub(super) struct Requests<'a, T> {
    pub(super) network: Network<'a>,
    /// How long a node may take to answer.
    pub(super) timeout: Duration,
    /// What the user can do about nodes that are too slow.
    remedy: &'static str,
    /// The unanswered requests by `msg_id`, and therefore oldest first.
    pending: BTreeMap<u64, Request<T>>,
    /// The kinds of request that some node has answered.
    answered_kinds: BTreeSet<&'static str>,
    /// For each kind of request, the latest complaint about a reply with a wrong address or a number that is no
    /// integer. Any entry fails a challenge.
    pub(super) errors: BTreeMap<&'static str, String>,
    /// Likewise the unknown or missing fields in replies, which a challenge only warns of.
    pub(super) warnings: BTreeMap<&'static str, String>,
}

impl<'a, T> Requests<'a, T> {
    /// Sends every node `init`, then `topology` with this graph or the mesh, and waits for the replies.
    pub(super) async fn set_up(
        network: Network<'a>,
        graph: Option<&Graph>,
        timeout: Duration,
        remedy: &'static str,
    ) -> Result<Self, Failure> {
        let nodes = 0..network.nodes();
        let names: Vec<_> = nodes.clone().map(|node| format!("n{node}")).collect();
        let neighbours = |node: usize| -> Vec<_> {
            let is_edge = |other: &usize| {
                graph.map_or(*other != node, |graph| graph.neighbours(node).contains(other))
            };
            nodes.clone().filter(is_edge).map(|neighbour| &names[neighbour]).collect()
        };
        let topology: BTreeMap<_, _> =
            nodes.clone().map(|node| (&names[node], neighbours(node))).collect();
        // These requests have no `purpose`, so they get their own `Requests`, whose errors and warnings are carried
        // over.
        let mut setup = Requests::new(network, timeout, remedy);
        setup
            .request_all("init", |node| json!({ "node_id": names[node], "node_ids": names }))
            .await?;
        setup.request_all("topology", |_| json!({ "topology": topology })).await?;
        Ok(Self {
            errors: setup.errors,
            warnings: setup.warnings,
            ..Self::new(setup.network, timeout, remedy)
        })
    }

    fn new(network: Network<'a>, timeout: Duration, remedy: &'static str) -> Self {
        let (pending, answered_kinds, errors, warnings) = Default::default();
        Self { network, timeout, remedy, pending, answered_kinds, errors, warnings }
    }

    pub(super) fn send(&mut self, purpose: T, kind: &'static str, node: usize, mut body: Value) {
        body["type"] = kind.into();
        let id = self.network.send_request(node, body);
        self.pending.insert(id, Request { purpose, kind, node, sent_at: self.network.now() });
    }

    /// Returns the unanswered requests, oldest first.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Request<T>> {
        self.pending.values()
    }

    /// Waits until `until` at most for one request to be answered or to time out. Returns that request, with its reply
    /// if there is one. May also return `None` early, after a reply that matches no request.
    pub(super) async fn next_completed(
        &mut self,
        until: Duration,
    ) -> Result<Option<(Request<T>, Option<Value>)>, Failure> {
        let now = self.network.now();
        // The oldest request times out first.
        let expiry = self.pending().next().map_or(now, |it| it.sent_at) + self.timeout;
        if now >= expiry {
            return Ok(self.pending.pop_first().map(|(_, request)| (request, None)));
        }
        let Some(Reply { client, has_src, body: reply }) =
            self.network.next_reply(until.min(expiry)).await?
        else {
            return Ok(None);
        };
        // Like Maelstrom's clients, ignore a reply that matches no open request.
        let request =
            reply["in_reply_to"].as_f64().and_then(|id| self.pending.remove(&(id as u64)));
        if let Some(Request { kind, node, .. }) = request {
            // Node `n0` has client `c1`, and so on.
            let asking_client = node + 1;
            if !has_src {
                let error = format!(
                    "a reply to {kind} has no src, which Maelstrom rejects. Use the node_id of init"
                );
                self.errors.insert(kind, error);
            } else if client != asking_client {
                let error = format!(
                    "a reply to {kind} went to c{client}, but c{asking_client} asked, so Maelstrom would time out. \
        Send it to the request's src"
                );
                self.errors.insert(kind, error);
            }
            self.answered_kinds.insert(kind);
            self.errors.extend(non_integer_error(kind, &reply).map(|error| (kind, error)));
            let warning =
                unknown_fields_warning(kind, &reply).or_else(|| missing_values_warning(&reply));
            self.warnings.extend(warning.map(|warning| (kind, warning)));
        }
        Ok(request.map(|it| (it, Some(reply))))
    }

    /// Explains a timeout. It distinguishes a program that never answers this kind of request, one that is overloaded,
    /// and one that hangs.
    pub(super) fn timeout_failure(&self, &Request { kind, node, .. }: &Request<T>) -> Failure {
        let Self { network, timeout, remedy, .. } = self;
        let no_answer_phrase = format!("did not answer {kind} within {timeout:?}");
        let problem = if !self.answered_kinds.contains(kind) {
            format!(
                "{no_answer_phrase}. Reply with in_reply_to and flush the output. If it is only slow, {remedy}"
            )
        } else if network.silent_for(node) < *timeout / 2 {
            format!(
                "is overloaded: it still sends messages, but {no_answer_phrase}. The nodes have sent each other {} messages. \
                 Pass on only what is new, or {remedy}",
                network.costs.messages
            )
        } else {
            format!(
                "{no_answer_phrase}, and prints nothing. Either it hangs, or this machine is overloaded: {remedy}"
            )
        };
        Failure { node, problem }
    }
}

impl Requests<'_, ()> {
    /// Sends a request to every node, and fails unless all succeed.
    async fn request_all(
        &mut self,
        kind: &'static str,
        body: impl Fn(usize) -> Value,
    ) -> Result<(), Failure> {
        (0..self.network.nodes()).for_each(|node| self.send((), kind, node, body(node)));
        while !self.pending.is_empty() {
            if let Some((request, reply)) = self.next_completed(Duration::MAX).await? {
                request.check_reply_type(&reply.ok_or_else(|| self.timeout_failure(&request))?)?;
            }
        }
        Ok(())
    }
}

impl<T> Request<T> {
    /// Checks that the reply has the request's `_ok` type.
    pub(super) fn check_reply_type(&self, reply: &Value) -> Result<(), Failure> {
        let expected = format!("{}_ok", self.kind);
        if reply["type"] == expected {
            return Ok(());
        }
        Err(self.wrong_reply(reply, &format!("the type {expected}")))
    }

    /// Returns the values in the reply to a read. Fails for any reply but a well-formed `read_ok`.
    pub(super) fn values_in_reply<'a>(&self, reply: &'a Value) -> Result<&'a [Value], Failure> {
        self.check_reply_type(reply)?;
        match reply.get("messages") {
            Some(Value::Array(values)) => Ok(values),
            // Go prints an empty slice as null, or leaves it out, so both count as no values. But if the reply has a
            // list under another name, the program has misnamed the field.
            Some(Value::Null) | None
                if reply.as_object().is_some_and(|it| !it.values().any(Value::is_array)) =>
            {
                Ok(&[])
            }
            _ => Err(self.wrong_reply(reply, "a list named messages")),
        }
    }

    fn wrong_reply(&self, reply: &Value, expected: &str) -> Failure {
        let reply = excerpt(reply.to_string().as_bytes());
        let problem = format!("answered {} with {reply}. Expected {expected}", self.kind);
        Failure { node: self.node, problem }
    }
}

/// Returns a warning if the reply has unknown fields. Maelstrom checks every reply against a closed schema, except
/// errors and the reply to `init`.
fn unknown_fields_warning(kind: &str, reply: &Value) -> Option<String> {
    let fields = reply.as_object().filter(|_| kind != "init" && !is_error(reply))?.keys();
    let is_known = |field: &str| {
        matches!((kind, field), (_, "type" | "msg_id" | "in_reply_to") | ("read", "messages"))
    };
    let unknown: Vec<_> = fields.map(String::as_str).filter(|it| !is_known(it)).collect();
    (!unknown.is_empty()).then(|| {
        let names = excerpt(unknown.join(", ").as_bytes());
        format!("Maelstrom rejects unknown fields: remove {names} from {kind}_ok")
    })
}

/// Returns a warning if a `read_ok` has no `messages`. Go omits an empty list if the field has `omitempty`.
fn missing_values_warning(reply: &Value) -> Option<String> {
    (reply["type"] == "read_ok" && reply.get("messages").is_none())
        .then(|| "Maelstrom rejects a read_ok without messages: print an empty list".to_owned())
}

/// Returns an error if an id or value is not an integer. In Maelstrom 1.0 differs from 1, and a `msg_id` must not be
/// null.
fn non_integer_error(kind: &str, reply: &Value) -> Option<String> {
    let ids =
        ["in_reply_to", "msg_id"].into_iter().filter_map(|field| Some((field, reply.get(field)?)));
    // Maelstrom has no schema for errors and for the reply to `init`, so their `msg_id` may be anything.
    let has_schema = kind != "init" && !is_error(reply);
    let checked_ids = ids.filter(|(field, _)| *field != "msg_id" || has_schema);
    let values =
        reply["messages"].as_array().into_iter().flatten().filter(|value| value.is_number());
    let mut numbers = checked_ids.chain(values.map(|value| ("messages", value)));
    let (field, value) = numbers.find(|(_, number)| !number.is_i64() && !number.is_u64())?;
    let value = excerpt(value.to_string().as_bytes());
    Some(format!("Maelstrom rejects {value} in {field} of {kind}_ok: print an integer"))
}

pub(super) fn is_error(reply: &Value) -> bool {
    reply["type"] == "error"
}

/// Parses a value that a read returned as the number of a write. `2.0` counts as 2, because some languages print every
/// number with a fraction.
pub(super) fn write_number(value: &Value) -> Option<usize> {
    value.as_f64().filter(|it| *it >= 0.0 && it.fract() == 0.0).map(|it| it as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_values_must_be_integers() {
        for (kind, reply, wrong) in [
            ("read", json!({"msg_id": 0, "in_reply_to": 2, "messages": [1]}), None),
            ("read", json!({"in_reply_to": 2, "messages": [1, 2.0]}), Some("2.0 in messages")),
            ("broadcast", json!({"msg_id": null, "in_reply_to": 2}), Some("null in msg_id")),
            ("topology", json!({"msg_id": "1", "in_reply_to": 2}), Some("in msg_id")),
            ("init", json!({"msg_id": null, "in_reply_to": 2}), None),
            ("init", json!({"in_reply_to": 2.0}), Some("2.0 in in_reply_to")),
        ] {
            let found = non_integer_error(kind, &reply).map(|it| it.contains(wrong.unwrap_or("")));
            assert_eq!(found, wrong.map(|_| true), "{reply}");
        }
    }

    #[test]
    fn a_read_ok_without_messages_gets_a_warning() {
        assert!(missing_values_warning(&json!({"type": "read_ok"})).is_some());
        assert_eq!(missing_values_warning(&json!({"type": "read_ok", "messages": null})), None);
    }

    #[test]
    fn only_fields_outside_maelstroms_schemas_get_a_warning() {
        for (kind, reply, unknown) in [
            (
                "read",
                json!({"type": "read_ok", "msg_id": 1, "in_reply_to": 2, "messages": []}),
                None,
            ),
            ("read", json!({"type": "error", "code": 11}), None),
            ("init", json!({"type": "init_ok", "node_id": "n1"}), None),
            (
                "broadcast",
                json!({"message": 1, "messages": null}),
                Some("message, messages from broadcast_ok"),
            ),
            ("topology", json!({"\u{1b}": 1}), Some("\\u{1b} from topology_ok")),
        ] {
            let warning = unknown_fields_warning(kind, &reply);
            assert_eq!(warning.as_deref().and_then(|it| it.split("remove ").last()), unknown);
        }
    }
}
