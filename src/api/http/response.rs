//! The HTTP body type, and helpers that build responses.

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{Either, Full};
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode, header};

use crate::server::Node;

/// A response body: complete (`Left`) or streamed (`Right`).
pub(super) type Body = Either<Full<Bytes>, UnsyncBoxBody<Bytes, std::io::Error>>;

/// Builds the response that confirms that the node has left the cluster.
pub(super) fn left_cluster(node: &Node) -> Response<Body> {
    #[derive(serde::Serialize)]
    struct Left {
        node: String,
        name: String,
        warning: Option<String>,
    }
    let (id, name) = (node.id().to_string(), node.name().to_owned());
    json(StatusCode::OK, &Left { node: id, name, warning: node.warning() })
}

pub(super) fn json(status: StatusCode, value: &impl serde::Serialize) -> Response<Body> {
    match serde_json::to_vec_pretty(value) {
        Ok(mut body) => {
            body.push(b'\n');
            respond(status, "application/json", body.into())
        }
        Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    }
}

pub(super) fn text(status: StatusCode, body: impl Into<String>) -> Response<Body> {
    respond(status, "text/plain; charset=utf-8", body.into().into())
}

pub(super) fn respond(
    status: StatusCode,
    content_type: &'static str,
    body: Bytes,
) -> Response<Body> {
    with_content_type(status, content_type, Either::Left(Full::new(body)))
}

pub(super) fn with_content_type(
    status: StatusCode,
    content_type: &'static str,
    body: Body,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
