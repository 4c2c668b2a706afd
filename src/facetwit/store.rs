//! FaceTwit's data model, and every access to the store.
//!
//! A profile has a name, one *post* (a picture with a short text, the *note*), and at most one comment.
//!
//! | Key | Value |
//! |---|---|
//! | `facetwit:post:NAME` | One line of JSON with the note, then the picture's bytes |
//! | `facetwit:comment:NAME` | The most recent comment, as JSON |
//!
//! Replicas resolve conflicts per value. A post is one value, so no merge can pair its picture with another post's
//! note. The name is the last part of the key, so no name can produce another profile's key.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use data_encoding::HEXLOWER;
use quorumor::Client;
use quorumor::operation::{Answer, Argument, Operation, Text};
use quorumor::server::{Cluster, Version};
use quorumor::types::NodeId;
use quorumor::types::Stamp;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::{Error, picture, text};

/// How much of a value `read` fetches: enough for a post's line of JSON or for a comment, even if every character is
/// escaped.
const JSON_BYTES_MAX: i64 = 2 * text::MESSAGE_BYTES_MAX as i64 + 256;

/// A post without its picture's bytes.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Post {
    pub(crate) note: String,
    /// The picture's SHA-256, which lets browsers cache it.
    pub(crate) picture: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Comment {
    /// A random id. It and the time must precede the author, because `held_comments` gets only the start of the value.
    pub(crate) id: u32,
    /// When it was written, in microseconds of Unix time, or 0 if that is unknown. It plays no part in which comment wins.
    #[serde(default)]
    pub(crate) written_us: u64,
    pub(crate) author: String,
    pub(crate) text: String,
}

/// The stamp and the time of a comment that a replica holds.
pub(crate) struct HeldComment {
    pub(crate) version: Version,
    pub(crate) written_us: u64,
}

/// A profile as one replica serves it.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Profile {
    pub(crate) post: Option<Post>,
    pub(crate) comment: Option<Comment>,
}

/// Replaces the picture and the note, at `replica`.
pub(crate) async fn post(
    cluster: &Cluster,
    replica: NodeId,
    profile: &str,
    note: &str,
    picture: &[u8],
) -> Result<Stamp, Error> {
    text::check_message("note", note).map_err(Error::Invalid)?;
    let picture = &picture::accept(picture)?.bytes[..];
    let hash = HEXLOWER.encode(digest(&SHA256, picture).as_ref());
    let line = to_json(&Post { note: note.to_owned(), picture: hash });
    set(cluster, replica, &profile_key("post", profile)?, &[&line, picture].join(&b'\n')).await
}

/// Replaces the most recent comment.
pub(crate) async fn comment(
    cluster: &Cluster,
    replica: NodeId,
    profile: &str,
    author: &str,
    text: &str,
) -> Result<Stamp, Error> {
    text::check_name("name", author).map_err(Error::Invalid)?;
    text::check_message("comment", text).map_err(Error::Invalid)?;
    let (id, written_us) = (fastrand::u32(..), now_us());
    let comment = Comment { id, written_us, author: author.into(), text: text.into() };
    set(cluster, replica, &profile_key("comment", profile)?, &to_json(&comment)).await
}

/// Gives the profile the default post and no comment.
pub(crate) async fn reset(cluster: &Cluster, replica: NodeId, profile: &str) -> Result<(), Error> {
    let note = "One profile, stored on every replica. Do they all show the same?";
    post(cluster, replica, profile, note, include_bytes!("assets/mountains.png")).await?;
    Client::at(cluster, replica)?.delete(profile_key("comment", profile)?).await?;
    Ok(())
}

/// Reads the post and the comment at one instant, without the picture. The code is the same in both
/// modes: the read is local in eventual mode and linearizable in strong mode.
pub(crate) async fn read(
    cluster: &Cluster,
    replica: NodeId,
    profile: &str,
) -> Result<Profile, Error> {
    let (post, comment) = (profile_key("post", profile)?, profile_key("comment", profile)?);
    let read_prefix = |key| Operation::Text(Text::GetRange { key, start: 0, end: JSON_BYTES_MAX });
    let operations = vec![read_prefix(Argument(&post)), read_prefix(Argument(&comment))];
    let both = Operation::Batch { watched: Vec::new(), operations };
    if let Answer::Array(answers) = Client::at(cluster, replica)?.execute(&both).await?
        && let [Answer::Bulk(post), Answer::Bulk(comment)] = answers.as_slice()
    {
        let (post_line, _) = split_line(post);
        let post = serde_json::from_slice(post_line).ok();
        return Ok(Profile { post, comment: serde_json::from_slice(comment).ok() });
    }
    Err(Error::Unavailable("The profile's keys hold another type of data. Run Reset.".into()))
}

/// Reads the comment alone, which also works if the profile's two keys are in different shards.
pub(crate) async fn read_comment(
    cluster: &Cluster,
    replica: NodeId,
    profile: &str,
) -> Result<Option<Comment>, Error> {
    let value = Client::at(cluster, replica)?.get(profile_key("comment", profile)?).await?;
    Ok(value.and_then(|value| serde_json::from_slice(&value).ok()))
}

/// Returns the members that have a replica of the shard with the profile's comment.
pub(crate) async fn comment_holders(
    cluster: &Cluster,
    profile: &str,
) -> Result<Vec<NodeId>, Error> {
    let inspections = cluster.inspect(&profile_key("comment", profile)?, None).await;
    Ok(inspections.into_iter().map(|(peer, _)| peer).collect())
}

/// Reads the post with its picture.
pub(crate) async fn read_picture(
    cluster: &Cluster,
    replica: NodeId,
    profile: &str,
) -> Result<Option<(Post, Vec<u8>)>, Error> {
    let value = Client::at(cluster, replica)?.get(profile_key("post", profile)?).await?;
    let Some(value) = value else { return Ok(None) };
    let (line, picture) = split_line(&value);
    Ok(serde_json::from_slice(line).ok().map(|post| (post, picture.to_vec())))
}

/// Returns the versions of the comments that the replicas hold, by comment id. A read returns no stamp, so this inspects
/// the replicas. The comment may change between a caller's read and this inspection, so the caller matches the two by
/// id.
pub(crate) async fn held_comments(cluster: &Cluster, profile: &str) -> BTreeMap<u32, HeldComment> {
    let Ok(key) = profile_key("comment", profile) else { return BTreeMap::new() };
    let inspections = cluster.inspect(&key, None).await.into_iter();
    let comments = inspections.filter_map(|(_, inspection)| {
        let inspection = inspection.ok()?;
        // `preview` is the start of the value, and `winner` is the version that the replica holds.
        let (head, _) = inspection.preview.split_once(r#","author":"#)?;
        let Comment { id, written_us, .. } =
            serde_json::from_str(&format!(r#"{head},"author":"","text":""}}"#)).ok()?;
        Some((id, HeldComment { version: inspection.winner?, written_us }))
    });
    comments.collect()
}

/// Returns the id of the newest comment, and each other replica's last comment that has lost a conflict since that was
/// written.
pub(crate) async fn lost_comments(
    cluster: &Cluster,
    profile: &str,
) -> Option<(u32, Vec<(Comment, Version)>)> {
    let held = held_comments(cluster, profile).await.into_iter();
    let (id, newest) = held.max_by_key(|(_, it)| it.version.stamp)?;
    // A comment of an earlier release has no time.
    let written_us = Some(newest.written_us).filter(|it| *it > 0).unwrap_or_else(now_us);
    let newest_age = Duration::from_micros(now_us().saturating_sub(written_us));
    let mut conflicts = cluster.conflicts_of(&profile_key("comment", profile).ok()?).await.list;
    // A comment may have lost to an earlier one of the newest's writer, if that arrived first.
    conflicts.retain(|it| it.winner.version.stamp == newest.version.stamp || it.age < newest_age);
    conflicts.retain(|it| it.loser.version.writer != newest.version.writer);
    conflicts.sort_by_key(|it| it.loser.version.stamp);
    let by_writer = BTreeMap::from_iter(conflicts.into_iter().filter_map(|it| {
        let comment = serde_json::from_slice(&it.loser.value?).ok()?;
        Some((it.loser.version.writer.clone(), (comment, it.loser.version)))
    }));
    Some((id, by_writer.into_values().collect()))
}

/// Splits off the first line.
pub(crate) fn split_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

async fn set(cluster: &Cluster, replica: NodeId, key: &[u8], value: &[u8]) -> Result<Stamp, Error> {
    let receipt = Client::at(cluster, replica)?.set(key, value).await?;
    let unwritten = || Error::Unavailable("The replica stored nothing. Try again.".into());
    receipt.stamp().ok_or_else(unwritten)
}

fn profile_key(kind: &str, profile: &str) -> Result<Vec<u8>, Error> {
    text::check_name("profile name", profile).map_err(Error::Invalid)?;
    Ok(format!("facetwit:{kind}:{profile}").into_bytes())
}

fn now_us() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_micros() as u64)
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("strings and numbers are valid JSON")
}
