//! The HTTP routes of a class. Students open a *room* (a FaceTwit cluster for one group) from the lobby, and enter it
//! by its code. The teacher's token protects the routes that manage the rooms.
//!
//! | Request | Response |
//! |---|---|
//! | `GET /`, `GET /teacher`, `GET /FILE` | The lobby, the teacher's page, and their assets |
//! | `POST /rooms` | Opens a room, named by the body |
//! | `/room/CODE/…` | That room's [`Site`](super::Site) |
//! | `GET /qr.svg` | The lobby's address as a QR code |
//! | `GET /teacher/rooms` | Lists all rooms; needs the teacher's token as a bearer token |
//! | `POST /teacher/reset/CODE`, `POST /teacher/close/CODE` | Resets or closes a room; needs the token too |

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_std::future::timeout;
use async_std::net::TcpListener;
use futures_lite::future;
use futures_util::future::join_all;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{Method, Request, StatusCode};
use qrcode::QrCode;
use qrcode::render::svg;
use serde_json::json;

use super::rooms::{Limits, RoomError, Rooms, random_code};
use super::site::strip_path_prefix;
use crate::api::resp::settings::Password;
use crate::facetwit::http::{self, Response, message};
use crate::facetwit::{listener, routes, text};
use crate::task;

const ASSETS: &[(&str, &[u8])] = &[
    ("", include_bytes!("assets/lobby.html")),
    ("teacher", include_bytes!("assets/teacher.html")),
    ("class.css", include_bytes!("assets/class.css")),
    ("lobby.js", include_bytes!("assets/lobby.js")),
    ("teacher.js", include_bytes!("assets/teacher.js")),
];

/// The length of the teacher's token, which gives 80 bits.
const TOKEN_LENGTH: usize = 16;

/// The size and time limits for receiving a new room's name.
const NAME_BYTES_MAX: usize = 2 << 10;
const NAME_TIME_MAX: Duration = Duration::from_secs(10);

/// How often idle rooms are closed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The rooms of one class, and the teacher's token.
#[derive(Debug)]
pub(crate) struct Class {
    rooms: Rooms,
    token: Password,
    /// The lobby's address, as students reach it.
    url: String,
}

impl Class {
    /// Creates a class without rooms, and returns it with the teacher's token.
    pub(crate) fn new(
        limits: Limits,
        url: String,
    ) -> Result<(Arc<Self>, String), getrandom::Error> {
        let token = random_code(TOKEN_LENGTH)?;
        let class = Self { rooms: Rooms::new(limits), token: Password::new(token.as_bytes()), url };
        Ok((Arc::new(class), token))
    }

    /// Serves the class and closes idle rooms, until the future is dropped.
    pub(crate) async fn serve(self: Arc<Self>, socket: TcpListener, connections_max: usize) {
        let class = Arc::clone(&self);
        let accept = listener::accept(socket, connections_max, move |source, request| {
            Arc::clone(&class).respond(source, request)
        });
        let close_idle_rooms = async {
            loop {
                task::sleep(IDLE_CHECK_INTERVAL).await;
                self.rooms.close_if(|room| room.has_expired()).await;
            }
        };
        future::or(accept, close_idle_rooms).await;
    }

    async fn respond(self: Arc<Self>, source: IpAddr, mut request: Request<Incoming>) -> Response {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        match (method, &path.split('/').skip(1).collect::<Vec<_>>()[..]) {
            (Method::GET, ["room", code]) => redirect(&format!("/room/{code}/")),
            (_, ["room", code, rest @ ..]) => match self.rooms.find(code) {
                Some(room) if strip_path_prefix(&mut request, &format!("/room/{code}")) => {
                    Box::pin(room.respond(source, request)).await
                }
                // The room is closed. Send its page to the lobby, and give any other request an error.
                _ if rest == [""] => redirect("/?closed"),
                _ => message(StatusCode::NOT_FOUND, "This room is closed. Reload the page."),
            },
            // A request's future is dropped when its client disconnects. Changes to rooms run as spawned tasks, so that
            // they are never left half done.
            (Method::POST, ["rooms"]) => task::spawn(self.open_room(request.into_body())).await,
            (_, ["teacher", _, ..]) if !self.is_teacher(&request) => message(
                StatusCode::FORBIDDEN,
                "Wrong token. Copy it from the terminal that runs the class.",
            ),
            (Method::GET, ["teacher", "rooms"]) => self.list_rooms().await,
            (Method::POST, ["teacher", action @ ("reset" | "close"), code]) => {
                let (is_reset, code) = (*action == "reset", (*code).to_owned());
                task::spawn(async move {
                    if is_reset {
                        return self.rooms.reset(&code).await.map_or_else(refusal, |()| done());
                    }
                    self.rooms.close_if(|room| room.label.code == code).await;
                    done()
                })
                .await
            }
            (Method::GET, ["qr.svg"]) => self.qr_code().unwrap_or_else(not_found),
            (Method::GET, [file]) => {
                let facetwit_asset = || http::file(routes::ASSETS, file);
                http::file(ASSETS, file).or_else(facetwit_asset).unwrap_or_else(not_found)
            }
            _ => not_found(),
        }
    }

    async fn open_room(self: Arc<Self>, body: Incoming) -> Response {
        let body = timeout(NAME_TIME_MAX, Limited::new(body, NAME_BYTES_MAX).collect()).await;
        let Ok(Ok(body)) = body else {
            return message(StatusCode::BAD_REQUEST, "The name is far too long. Shorten it.");
        };
        let name = String::from_utf8_lossy(&body.to_bytes()).trim().to_owned();
        if let Err(reason) = text::check_name("name", &name) {
            return message(StatusCode::BAD_REQUEST, &reason);
        }
        let opened = self.rooms.open(name).await;
        opened.map_or_else(refusal, |code| {
            http::json(StatusCode::OK, &json!({ "ok": true, "code": code }))
        })
    }

    async fn list_rooms(&self) -> Response {
        let mut rooms = self.rooms.all();
        rooms.sort_by_key(|room| room.label.number);
        let rooms = join_all(rooms.iter().map(|room| room.overview())).await;
        let body = json!({ "ok": true, "url": self.url, "rooms_max": self.rooms.limits.rooms, "rooms": rooms });
        http::json(StatusCode::OK, &body)
    }

    fn qr_code(&self) -> Option<Response> {
        let picture = QrCode::new(&self.url).ok()?.render::<svg::Color<'_>>().build();
        Some(http::full("image/svg+xml", picture.into()))
    }

    fn is_teacher<B>(&self, request: &Request<B>) -> bool {
        let given = request.headers().get(header::AUTHORIZATION).map(HeaderValue::as_bytes);
        given
            .and_then(|it| it.strip_prefix(b"Bearer "))
            .is_some_and(|token| self.token.matches(token))
    }
}

fn redirect(path: &str) -> Response {
    let mut response = message(StatusCode::SEE_OTHER, "See the Location header.");
    response.headers_mut().extend(path.parse().ok().map(|path| (header::LOCATION, path)));
    response
}

fn refusal(error: RoomError) -> Response {
    message(StatusCode::SERVICE_UNAVAILABLE, &error.to_string())
}

fn done() -> Response {
    message(StatusCode::OK, "Done.")
}

fn not_found() -> Response {
    message(StatusCode::NOT_FOUND, "Not found. The lobby is at /.")
}
