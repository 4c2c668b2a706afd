//! Answers the HTTP requests of the FaceTwit page.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /`, `GET /FILE` | The page and its assets |
//! | `GET /events/PROFILE` | The live view |
//! | `GET /picture/PEER/PROFILE/HASH` | The picture, read at that replica |
//! | `POST /command` | Runs a [`Command`]: one line of JSON, followed by the picture of a post |
//!
//! `PROFILE` is the name in hexadecimal. The pages use relative URLs, so they work under any path.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use http_body_util::{BodyExt, Either, LengthLimitError, Limited};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, StatusCode};
use quorumor::Mode;
use quorumor::types::NodeId;
use quorumor::types::Stamp;
use serde::Deserialize;
use serde_json::json;

use super::http::{self, Response, full, message};
use super::listener::Permit;
use super::picture::{Picture, PictureError};
use super::{App, Error, control, live, picture, script, steps, store};

/// The largest command without its picture.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// How long a request's body may take, including the wait for an upload permit.
const BODY_TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) const ASSETS: &[(&str, &[u8])] = &[
    ("", include_bytes!("assets/index.html")),
    ("style.css", include_bytes!("assets/style.css")),
    ("api.js", include_bytes!("assets/api.js")),
    ("compose.js", include_bytes!("assets/compose.js")),
    ("dom.js", include_bytes!("assets/dom.js")),
    ("guide.js", include_bytes!("assets/guide.js")),
    ("main.js", include_bytes!("assets/main.js")),
    ("replica.js", include_bytes!("assets/replica.js")),
    ("scene.css", include_bytes!("assets/scene.css")),
    ("scene.js", include_bytes!("assets/scene.js")),
    ("wording.js", include_bytes!("assets/wording.js")),
    ("city.png", include_bytes!("assets/city.png")),
    ("mountains.png", include_bytes!("assets/mountains.png")),
    ("sea.png", include_bytes!("assets/sea.png")),
];

/// A command from the page.
#[derive(Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
enum Command {
    Post {
        peer: String,
        profile: String,
        note: String,
    },
    Comment {
        peer: String,
        profile: String,
        author: String,
        text: String,
    },
    /// Starts a guided step (a scripted demonstration). With `paced`, it stops for a prediction and before each action.
    Step {
        step: steps::Step,
        profile: String,
        paced: Option<bool>,
    },
    /// Answers the step's prompt number `turn`.
    Next {
        turn: u32,
        choice: Option<usize>,
    },
    /// Switches the mode, leaving out the members in `without`.
    Mode {
        mode: Mode,
        without: Option<Vec<String>>,
    },
    /// Sets the one-way delay on the links of the nodes in this process.
    Delay {
        ms: u64,
    },
    /// Cuts or restores all links of a peer.
    Cut {
        peer: String,
        cut: bool,
    },
    Stop {
        peer: String,
    },
    Start {
        peer: String,
    },
}

pub(crate) async fn respond(app: Arc<App>, request: Request<Incoming>) -> Response {
    route(app, request).await.unwrap_or_else(|error| {
        let text = script::error_sentence(&error);
        let status = match error {
            Error::Absent(without) => {
                let body = json!({ "ok": false, "text": text, "without": without });
                return http::json(StatusCode::SERVICE_UNAVAILABLE, &body);
            }
            Error::Picture(PictureError::TooManyBytes) => StatusCode::PAYLOAD_TOO_LARGE,
            Error::Invalid(_) | Error::Picture(_) => StatusCode::BAD_REQUEST,
            Error::Peer(_) | Error::Store(_) | Error::Unavailable(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        message(status, &text)
    })
}

async fn route(app: Arc<App>, request: Request<Incoming>) -> Result<Response, Error> {
    let (head, body) = request.into_parts();
    let path: Vec<&str> = head.uri.path().split('/').skip(1).collect();
    let found = match (&head.method, path.as_slice()) {
        (&Method::POST, ["command"]) => {
            let (body, _permit) =
                timeout(BODY_TIME_MAX, read_body(&app, body)).await.map_err(|_| {
                    Error::Unavailable("The upload took too long. Try a smaller picture.".into())
                })??;
            Some(message(StatusCode::OK, &execute(&app, &body).await?))
        }
        (&Method::GET, ["events", profile]) => Some(http::typed(
            "text/event-stream",
            Either::Right(live::event_stream(app, decode_profile_name(profile)?)),
        )),
        (&Method::GET, ["picture", peer, profile, hash]) => {
            download(&app, parse_peer_id(peer)?, &decode_profile_name(profile)?, hash).await?
        }
        (&Method::GET, [file]) => http::file(ASSETS, file),
        _ => None,
    };
    Ok(found.unwrap_or_else(|| message(StatusCode::NOT_FOUND, "Not found. The page is at /.")))
}

/// Reads a body. If it is longer than `COMMAND_BYTES_MAX`, or its length is unknown, it first waits for an upload
/// permit. That bounds the memory that pictures take.
async fn read_body(app: &App, body: Incoming) -> Result<(Bytes, Option<Permit>), Error> {
    let is_small = body.size_hint().upper().is_some_and(|bytes| bytes <= COMMAND_BYTES_MAX as u64);
    let permit = if is_small { None } else { Some(app.uploads.acquire().await) };
    match Limited::new(body, COMMAND_BYTES_MAX + picture::BYTES_MAX).collect().await {
        Ok(body) => Ok((body.to_bytes(), permit)),
        Err(error) if error.is::<LengthLimitError>() => Err(PictureError::TooManyBytes.into()),
        Err(error) => Err(Error::Invalid(format!("The upload failed: {error}."))),
    }
}

/// Executes the command in `body`, and returns the text for the page to show.
async fn execute(app: &Arc<App>, body: &[u8]) -> Result<String, Error> {
    let (line, picture) = store::split_line(body);
    if line.len() > COMMAND_BYTES_MAX {
        return Err(Error::Invalid("The text is far too long. Shorten it.".into()));
    }
    let command = serde_json::from_slice(line)
        .map_err(|error| Error::Invalid(format!("The command is not valid: {error}.")))?;
    let (cluster, started) = (&app.cluster, Instant::now());
    let describe_write = |stamp: Stamp| {
        format!("Lamport {} in {}", stamp.lamport.0, script::format_elapsed(started))
    };
    let busy = || Error::Unavailable("A step or a change is still running. Wait for it.".into());
    let control_permit = || app.control.try_acquire().ok_or_else(busy);
    // Only one change to the cluster may run at a time. Posts and comments need no permit, and `Step` and `Next` pass
    // theirs to the step.
    let _permit = match command {
        Command::Post { .. }
        | Command::Comment { .. }
        | Command::Step { .. }
        | Command::Next { .. } => None,
        _ => Some(control_permit()?),
    };
    match command {
        Command::Post { peer, profile, note } => {
            return store::post(cluster, parse_peer_id(&peer)?, &profile, &note, picture)
                .await
                .map(describe_write);
        }
        Command::Comment { peer, profile, author, text } => {
            let peer = parse_peer_id(&peer)?;
            return store::comment(cluster, peer, &profile, &author, &text)
                .await
                .map(describe_write);
        }
        Command::Step { step, profile, paced } => {
            script::start(app, step, profile, paced == Some(true), control_permit()?)?;
        }
        Command::Next { turn, choice } => app.guide.answer(turn, choice, control_permit)?,
        Command::Mode { mode, without } => {
            control::switch(cluster, mode, without.unwrap_or_default()).await?;
        }
        Command::Delay { ms } => control::set_delay(cluster, Duration::from_millis(ms)).await?,
        Command::Cut { peer, cut } => {
            control::set_cut_off(cluster, parse_peer_id(&peer)?, cut).await?
        }
        Command::Stop { peer } => cluster.stop(parse_peer_id(&peer)?)?,
        Command::Start { peer } => cluster.start(parse_peer_id(&peer)?)?,
    }
    Ok("Done.".into())
}

/// Serves the replica's picture if it still has this hash, so a URL never changes its content.
async fn download(
    app: &App,
    peer: NodeId,
    profile: &str,
    hash: &str,
) -> Result<Option<Response>, Error> {
    /// Holds the permit until the bytes have been sent.
    struct Download {
        bytes: Vec<u8>,
        _permit: Permit,
    }
    impl AsRef<[u8]> for Download {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    let _permit = app.downloads.acquire().await;
    let read = store::read_picture(&app.cluster, peer, profile).await?;
    let Some((_, bytes)) = read.filter(|(post, _)| post.picture == hash) else { return Ok(None) };
    // Other clients of the store can write anything, so treat the content like an upload, and take the media type from it.
    let Picture { media_type, bytes } = picture::accept(&bytes)?;
    let mut response = full(media_type, Bytes::from_owner(Download { bytes, _permit }));
    let cache_for_a_day = HeaderValue::from_static("private, max-age=86400, immutable");
    response.headers_mut().insert(header::CACHE_CONTROL, cache_for_a_day);
    Ok(Some(response))
}

fn parse_peer_id(text: &str) -> Result<NodeId, Error> {
    text.parse().map_err(|_| Error::Invalid("Choose a replica.".into()))
}

fn decode_profile_name(text: &str) -> Result<String, Error> {
    let name = HEXLOWER.decode(text.as_bytes()).ok().and_then(|it| String::from_utf8(it).ok());
    name.ok_or_else(|| Error::Invalid("The profile name must be UTF-8 in hexadecimal.".into()))
}
