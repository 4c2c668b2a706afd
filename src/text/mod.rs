//! Helpers for text from and for users: bounded file reads, encodings, `~` in paths, parsing addresses, and formatting
//! names, keys and counts for output. `time` has durations and dates.

pub(crate) mod time;

use std::fmt;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use bytesize::ByteSize;

/// The size limit of a short text file, such as a configuration, a secret, a password or a TLS certificate.
pub(crate) const SMALL_FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads and decodes a text file of at most `bytes_max` bytes.
pub(crate) fn read(path: &Path, bytes_max: u64) -> io::Result<String> {
    decode(&read_bounded(File::open(path)?, bytes_max)?)
}

/// Reads a whole file or pipe, and fails as soon as it exceeds `bytes_max`.
pub(crate) fn read_bounded(file: File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        let problem = format!("the file is too large: the limit is {}", ByteSize::b(bytes_max));
        return Err(io::Error::new(ErrorKind::FileTooLarge, problem));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is removed; line endings are kept.
pub(crate) fn decode(bytes: &[u8]) -> io::Result<String> {
    match encoding_rs::UTF_8.decode(bytes) {
        // UTF-16 without a mark is valid UTF-8 with NUL characters.
        (text, _, false) if !text.contains('\0') => Ok(text.into_owned()),
        _ => Err(io::Error::new(
            ErrorKind::InvalidData,
            "the file is not valid UTF-8; save it as UTF-8",
        )),
    }
}

/// Expands a leading `~` to the home directory, unless the literal path exists. Release 0.1.0 did not expand it, and so
/// created data directories under a folder named `~`.
pub(crate) fn expand_home(path: PathBuf) -> PathBuf {
    match (path.strip_prefix("~"), std::env::home_dir()) {
        (Ok(rest), Some(home)) if !path.exists() => home.join(rest),
        _ => path,
    }
}

/// Escapes control characters, so that a name cannot send commands to a terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            escaped.extend(character.escape_default())
        } else {
            escaped.push(character)
        }
    }
    escaped
}

/// Returns the bytes as text, with each byte of invalid UTF-8 written as `\xNN`.
pub(crate) fn escape_invalid_utf8(bytes: &[u8]) -> String {
    bytes.utf8_chunks().map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii())).collect()
}

/// Returns the first `bytes_max` bytes of a key or value in quotes, escaped for a terminal. Appends `...` if there are
/// more.
#[cfg(feature = "cli")]
pub(crate) fn quoted_start(bytes: &[u8], bytes_max: usize) -> String {
    let start = bytes.get(..bytes_max).unwrap_or(bytes);
    let escaped = start.utf8_chunks().map(|chunk| {
        // `Debug` escapes the text and quotes it. The next line removes those quotes.
        let text = format!("{:?}", chunk.valid());
        format!("{}{}", &text[1..text.len() - 1], chunk.invalid().escape_ascii())
    });
    format!(
        "\"{}\"{}",
        String::from_iter(escaped),
        if start.len() < bytes.len() { "..." } else { "" }
    )
}

/// Prefixes an apostrophe if a spreadsheet would evaluate the text as a formula.
pub(crate) fn spreadsheet_cell(text: &str) -> String {
    let is_formula = text.trim_start().starts_with(['=', '+', '-', '@']);
    format!("{}{}", if is_formula { "'" } else { "" }, printable(text))
}

/// A number with its noun: `1 shard`, `2 shards`.
pub(crate) fn counted<N: fmt::Display + PartialEq + From<u8>>(number: N, noun: &str) -> String {
    format!("{number} {noun}{}", if number == N::from(1) { "" } else { "s" })
}

/// The port, if the text has the form `PORT` or `:PORT`.
pub(crate) fn port_only(text: &str) -> Result<Option<u16>, String> {
    let text = text.trim();
    let digits = text.strip_prefix(':').unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| parse_port(digits)).transpose()
}

/// Splits `HOST:PORT`, `HOST` or `PORT` into host and port. The default host is the loopback address.
pub(crate) fn host_and_port(text: &str, default_port: u16) -> Result<(String, u16), String> {
    let text = text.trim();
    if let Some(port) = port_only(text)? {
        return Ok((Ipv4Addr::LOCALHOST.to_string(), port));
    }
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_string(), address.port()));
    }
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if bare.parse::<IpAddr>().is_ok() {
        return Ok((bare.to_owned(), default_port));
    }
    if let Some((scheme, _)) = text.split_once("://") {
        return Err(format!("{text:?} is not an address: expected HOST:PORT, without {scheme}://"));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) => (host, parse_port(digits)?),
        None => (text, default_port),
    };
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if host.is_empty() || !host.bytes().all(is_name_byte) {
        return Err(format!("{text:?} is not an address: expected HOST or HOST:PORT"));
    }
    // The system's resolver would read `10.88.0.010` as octal, and `10.88.10` as 10.88.0.10.
    let is_number = |label: &str| {
        label.bytes().all(|byte| byte.is_ascii_digit()) || label.to_lowercase().starts_with("0x")
    };
    if host.contains('.') && host.split('.').all(is_number) && host.parse::<Ipv4Addr>().is_err() {
        return Err(format!(
            "{host:?} is not an IPv4 address: expected four numbers from 0 to 255, without leading zeros"
        ));
    }
    Ok((host.to_owned(), port))
}

/// `HOST:PORT`, with an IPv6 address in brackets.
pub(crate) fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn parse_port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| format!("{text:?} is not a port: expected 0 to 65535"))
}

/// Returns the first 8 characters of an id, which is the form that is displayed. Commands accept such a prefix as a
/// member's name if it is unique.
pub(crate) fn short_id(id: impl fmt::Display) -> String {
    format!("{:.8}", id.to_string())
}

/// Returns `NAME-ID`, with the short form of the id.
pub(crate) fn with_id(name: &str, id: impl fmt::Display) -> String {
    format!("{name}-{}", short_id(id))
}

/// Makes peers' names unique: if several peers have the same name, appends each one's short id to it.
pub(crate) fn make_names_unique<'a, I: fmt::Display>(
    peers: impl Iterator<Item = (I, &'a mut String)>,
) {
    let peers: Vec<_> = peers.collect();
    let names: Vec<_> = peers.iter().map(|(_, name)| String::clone(name)).collect();
    for (id, name) in peers {
        if names.iter().filter(|other| *other == name).count() > 1 {
            *name = with_id(name, id);
        }
    }
}
