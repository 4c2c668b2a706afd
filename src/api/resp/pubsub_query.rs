//! `PUBSUB`: counts and lists the subscriptions of the whole cluster.
//!
//! This node's subscriptions are read when the command executes. The reply then waits for those of the linked peers.

use serde_bytes::ByteBuf;

use super::command::{Command, Refusal, Verb};
use super::parse::Arguments;
use super::reply::Replies;
use super::settings::{PATTERN_BYTES_MAX, PATTERN_TOO_LONG};
use super::shared::Shared;
use crate::protocol::command::operation::Answer;
use crate::server::rpc::redis::{NAMES_BYTES_MAX, SubscriptionQuery, Tally};

/// The most bytes of channel names in one `NUMSUB`, which every peer receives.
const QUERY_BYTES_MAX: usize = 1 << 20;

/// Answers `PUBSUB CHANNELS`, `NUMSUB`, `NUMPAT`, `SHARDCHANNELS` or `SHARDNUMSUB`.
pub(super) fn answer(
    shared: &Shared,
    command: &Command,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    let (rest, sharded) = (arguments.skip(2), command.is_sharded);
    let query = match command.verb {
        Verb::PubsubNumpat => SubscriptionQuery::Patterns,
        Verb::PubsubNumsub
            if rest.iter().map(|it| it.len() + 1).sum::<usize>() > QUERY_BYTES_MAX =>
        {
            return replies.error(format!(
                "ERR the channel names are limited to {QUERY_BYTES_MAX} bytes; ask for fewer at a time"
            ));
        }
        Verb::PubsubNumsub => SubscriptionQuery::Subscribers {
            sharded,
            channels: rest.iter().map(ByteBuf::from).collect(),
        },
        // The remaining subcommands, `CHANNELS` and `SHARDCHANNELS`, take at most one pattern.
        _ if rest.len() > 1 => return Refusal::Surplus.write(arguments, replies),
        _ if rest.at(0).len() > PATTERN_BYTES_MAX => return replies.error(PATTERN_TOO_LONG),
        _ => SubscriptionQuery::Channels { sharded, pattern: rest.get(0).map(ByteBuf::from) },
    };
    let node = shared.node().clone();
    let mut tally = node.redis().own_subscriptions(&query);
    if node.redis().link_count() == 0 {
        return to_answer(query, tally).write(replies);
    }
    shared.reply_later(replies, async move {
        node.redis().add_peer_subscriptions(query.clone(), &mut tally).await;
        to_answer(query, tally)
    });
}

/// Builds the reply from the subscriptions that were collected for `query`. `Answer::Misread` is an error reply.
fn to_answer(query: SubscriptionQuery, tally: Tally) -> Answer {
    let bulk = |name: ByteBuf| Answer::Bulk(name.into_vec());
    match query {
        _ if tally.is_too_large => Answer::Misread(
            format!("ERR a node has over {NAMES_BYTES_MAX} bytes of such channels; use a narrower pattern")
                .into_bytes(),
        ),
        SubscriptionQuery::Patterns => Answer::count(tally.names.len()),
        SubscriptionQuery::Channels { .. } => Answer::Array(tally.names.into_iter().map(bulk).collect()),
        SubscriptionQuery::Subscribers { channels, .. } => {
            let pairs = channels.into_iter().zip(tally.counts);
            Answer::Array(pairs.flat_map(|(name, count)| [bulk(name), Answer::count(count)]).collect())
        }
    }
}
