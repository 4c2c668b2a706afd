//! HTTP response helpers, and protection against cross-site requests.
//!
//! There are no accounts: anyone who can reach a page may use it. Other sites cannot, because of the `Host` check and
//! the custom header on a POST.

use std::io;
use std::net::IpAddr;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{Either, Full};
use hyper::header::{self, HeaderValue};
use hyper::http::uri::Authority;
use hyper::{Method, Request, StatusCode};
use serde_json::{Value, json};

pub(crate) type Body = Either<Full<Bytes>, UnsyncBoxBody<Bytes, io::Error>>;
pub(crate) type Response = hyper::Response<Body>;

/// The Content Security Policy of all pages.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Returns a 403 response if the host is a DNS name, which another site could rebind to this address, or if a POST
/// lacks the custom header that an HTML form cannot send.
pub(super) fn refusal<B>(request: &Request<B>) -> Option<Response> {
    let headers = request.headers();
    let host = headers.get(header::HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
    let is_direct = host.is_some_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
    });
    let is_scripted = headers.contains_key("x-facetwit") || headers.contains_key("x-quorumor");
    let why = match request.method() {
        _ if !is_direct => "Open FaceTwit by IP address or as localhost.",
        &Method::POST if !is_scripted => "A POST needs the header X-FaceTwit: 1.",
        _ => return None,
    };
    Some(message(StatusCode::FORBIDDEN, why))
}

/// Adds the security headers that a response lacks.
pub(super) fn secured(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Responds with the file of this name, if `files` has it.
pub(crate) fn file(files: &[(&str, &'static [u8])], name: &str) -> Option<Response> {
    let (_, bytes) = files.iter().find(|(known, _)| *known == name)?;
    let media_type = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "png")) => "image/png",
        _ => "text/html; charset=utf-8",
    };
    Some(full(media_type, Bytes::from_static(bytes)))
}

/// Returns a JSON response with a message for the page to show.
pub(crate) fn message(status: StatusCode, text: &str) -> Response {
    json(status, &json!({ "ok": status.is_success(), "text": text }))
}

pub(crate) fn json(status: StatusCode, body: &Value) -> Response {
    let mut response = full("application/json", body.to_string().into());
    *response.status_mut() = status;
    response
}

/// Returns a 200 response with a complete body.
pub(crate) fn full(media_type: &'static str, bytes: Bytes) -> Response {
    typed(media_type, Either::Left(Full::new(bytes)))
}

/// Returns a 200 response with a complete or streamed body.
pub(super) fn typed(media_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}
