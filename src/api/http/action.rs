//! Helpers for the routes that take a JSON request: reading the body, and turning errors into responses.

use std::fmt::Display;
use std::time::Duration;

use async_std::future::timeout;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::{Response, StatusCode};
use serde::de::DeserializeOwned;

use super::response::{Body, text};
use crate::server::{Exact, PeerError};

/// The largest request body: enough for what a person types or pastes into a form.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The timeout for receiving a request's body.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(10);

/// The result of a route's handler. The caller turns a `Failure` into a response.
pub(super) type ActionResult = Result<Response<Body>, Failure>;

/// An error response: a status and one sentence.
#[derive(Debug)]
pub(super) struct Failure(StatusCode, String);

impl Failure {
    pub(super) fn new(status: StatusCode, reason: impl Display) -> Self {
        Self(status, format!("{reason}\n"))
    }
}

impl From<PeerError> for Failure {
    fn from(error: PeerError) -> Self {
        let status = match error {
            PeerError::Unknown(_) => StatusCode::NOT_FOUND,
            PeerError::Invalid(_) | PeerError::Stopped => StatusCode::CONFLICT,
            PeerError::Unreachable | PeerError::Refused(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error)
    }
}

impl From<Failure> for Response<Body> {
    fn from(Failure(status, reason): Failure) -> Self {
        text(status, reason)
    }
}

/// Reads a JSON body.
pub(super) async fn read_json<T: DeserializeOwned>(body: Incoming) -> Result<T, Failure> {
    let upload = timeout(UPLOAD_TIME_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await;
    let Ok(Ok(body)) = upload else {
        let reason = format!(
            "the request must be at most {} MiB and arrive within {UPLOAD_TIME_MAX:?}",
            BODY_BYTES_MAX >> 20
        );
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, reason));
    };
    serde_json::from_slice(&body.to_bytes()).map_err(|error| {
        Failure::new(StatusCode::BAD_REQUEST, format!("cannot read the JSON request: {error}"))
    })
}

/// Returns the bytes of a key given in a request. In JSON, an `Exact` is either text or an object with base64.
pub(super) fn key(key: Exact) -> Result<Vec<u8>, Failure> {
    key.into_bytes().ok_or_else(|| Failure::new(StatusCode::BAD_REQUEST, "the key is not base64"))
}

/// Converts a duration to milliseconds, with microsecond precision.
pub(super) fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
