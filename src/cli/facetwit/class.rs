//! `quorumor facetwit --class`: serves FaceTwit to a whole class from one machine, and prints the addresses.
//!
//! Each pair of students opens a *room*, which has its own in-memory cluster. The *lobby* is the page on which they
//! open it.

use std::io::{self, IsTerminal};
use std::net::Ipv4Addr;
use std::time::Duration;

use async_std::net::TcpListener;
use futures_lite::future;
use qrcode::QrCode;
use qrcode::render::unicode::Dense1x2;

use super::{FaceTwitArgs, PAGE_PORT, bind, url};
use crate::classroom::{Class, Limits};
use crate::cli::Exit;
use crate::cli::exit::print;
use crate::cli::settings::parse;
use crate::cli::shutdown::Shutdown;
use crate::system;
use crate::text::counted;

/// The most connections that a room's two browsers open.
const CONNECTIONS_PER_ROOM: usize = 12;
/// The most sockets of a room's peers. One step of FaceTwit's guided lesson runs two clusters of three peers.
const SOCKETS_PER_ROOM: usize = 6;

/// The file descriptors that are reserved for the process itself. As many again are reserved for the connections of the
/// lobby and the teacher.
const RESERVED_FILES: usize = 64;

/// Runs until Ctrl-C or SIGTERM. The rooms are in memory, so nothing needs closing.
pub(super) async fn run(args: &FaceTwitArgs) -> Result<Exit, Exit> {
    let shutdown = Shutdown::listen().map_err(|error| Exit::Failed.because(error))?;
    let limits = Limits { rooms: rooms_within_file_limit(args.rooms.into()), idle: args.idle };
    let socket =
        bind("--page", args.page, Ipv4Addr::UNSPECIFIED, PAGE_PORT, TcpListener::bind).await?;
    let address = socket.local_addr().map_err(|error| Exit::Failed.because(error))?;
    let url = url(address);
    let (class, token) =
        Class::new(limits, url.clone()).map_err(|error| Exit::Failed.because(error))?;
    let audience = if address.ip().is_loopback() {
        "this machine only"
    } else {
        "anyone who can connect may open a room"
    };
    print(&format!(
        "quorumor {} · FaceTwit for a class · up to {}, until Ctrl-C\n\n{}\n  \
         students   {url}  ({audience})\n  \
         teacher    {url}teacher#{token}\n\n\
         The teacher's address ends with its token. Project that page, not this terminal.\n",
        env!("CARGO_PKG_VERSION"),
        counted(limits.rooms, "room"),
        qr_code(&url),
    ));
    future::or(
        shutdown.requested(),
        class.serve(socket, RESERVED_FILES + limits.rooms * CONNECTIONS_PER_ROOM),
    )
    .await;
    Ok(Exit::Ok)
}

pub(super) fn parse_idle_time(text: &str) -> Result<Duration, String> {
    let time = parse::duration(text)?;
    (time >= Duration::from_secs(1)).then_some(time).ok_or_else(|| "give at least 1s".to_owned())
}

/// Caps the number of rooms by the limit on open files, and warns if that lowers it.
fn rooms_within_file_limit(wanted: usize) -> usize {
    let per_room = CONNECTIONS_PER_ROOM + SOCKETS_PER_ROOM;
    let files =
        system::open_files_max().and_then(|it| usize::try_from(it).ok()).unwrap_or(usize::MAX);
    let rooms = (files.saturating_sub(2 * RESERVED_FILES) / per_room).clamp(1, wanted);
    if rooms < wanted {
        eprintln!(
            "warning: {files} open files allow only {}; for {wanted}, run `ulimit -n {}` first",
            counted(rooms, "room"),
            2 * RESERVED_FILES + wanted * per_room
        );
    }
    rooms
}

/// Renders a QR code as text. On a terminal it is black on white, whatever the colour scheme.
fn qr_code(url: &str) -> String {
    let code = QrCode::new(url).map(|code| code.render::<Dense1x2>().build()).unwrap_or_default();
    // A Windows console shows escape codes as text until ANSI support is enabled.
    let has_colours =
        io::stdout().is_terminal() && anstyle_query::windows::enable_ansi_colors() != Some(false);
    let (on, off) = if has_colours { ("\x1b[30;107m", "\x1b[0m") } else { ("", "") };
    code.lines().map(|line| format!("  {on}{line}{off}\n")).collect()
}
