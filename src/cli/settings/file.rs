//! Deserializers for the fields of `Settings`, which name them in `deserialize_with`. Each reads a TOML value with the
//! parser of its flag, so the file accepts the same text as the command line.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytesize::ByteSize;
use clap::ValueEnum;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::{PeerAddress, parse, peer_or_none};

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string, a whole number or a boolean")]
enum Scalar {
    Text(String),
    Number(i64),
    Boolean(bool),
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected \"HOST:PORT\" or a list of such strings")]
enum Peers {
    One(String),
    Many(Vec<Option<String>>),
}

/// Reads a setting whose type implements `FromStr`.
pub(super) fn value<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    scalar(from, str::parse)
}

/// Reads one of a flag's named values, ignoring case.
pub(super) fn choice<'de, D: Deserializer<'de>, T: ValueEnum>(
    from: D,
) -> Result<Option<T>, D::Error> {
    scalar(from, |text| {
        let ignore_case = true;
        T::from_str(text.trim(), ignore_case).map_err(|_| {
            let values = T::value_variants().iter().filter_map(T::to_possible_value);
            let names: Vec<_> = values.map(|value| format!("{:?}", value.get_name())).collect();
            format!("invalid value {text:?}: expected {}", names.join(" or "))
        })
    })
}

pub(super) fn resp<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    scalar(from, parse::resp)
}

pub(super) fn http<'de, D: Deserializer<'de>>(from: D) -> Result<Option<SocketAddr>, D::Error> {
    scalar(from, parse::http)
}

pub(super) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<ByteSize>, D::Error> {
    scalar(from, parse::size)
}

pub(super) fn memory_limit<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<ByteSize>, D::Error> {
    scalar(from, parse::memory_limit)
}

pub(super) fn threads<'de, D: Deserializer<'de>>(from: D) -> Result<Option<usize>, D::Error> {
    scalar(from, parse::threads)
}

pub(super) fn path<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    let check = |text: String| {
        if text.contains(char::is_control) && !Path::new(&text).exists() {
            return Err(format!(
                "{text:?} has a control character, because a backslash in double quotes begins an \
                 escape: use single quotes, or /"
            ));
        }
        parse::typed_path(text.into())
    };
    Option::<String>::deserialize(from)?.map(check).transpose().map_err(D::Error::custom)
}

/// Reads a string or a list of strings, each of which may hold several peers separated by commas.
pub(super) fn peers<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<Option<PeerAddress>>, D::Error> {
    let lists = match Peers::deserialize(from)? {
        Peers::One(list) => vec![Some(list)],
        Peers::Many(lists) => lists,
    };
    let peers = lists.iter().flatten().flat_map(|list| list.split(','));
    peers.map(|peer| peer_or_none(peer).map_err(D::Error::custom)).collect()
}

/// Reads a string, number or boolean as text, and passes it to `parse`.
fn scalar<'de, D: Deserializer<'de>, T, E: Display>(
    from: D,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, D::Error> {
    text(from)?.map(|text| parse(&text).map_err(D::Error::custom)).transpose()
}

/// Reads any scalar as text. It is separate from [`scalar`], so that it is not compiled once per setting.
fn text<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Option::<Scalar>::deserialize(from)?.map(|scalar| match scalar {
        Scalar::Text(text) => text,
        Scalar::Number(number) => number.to_string(),
        Scalar::Boolean(boolean) => boolean.to_string(),
    }))
}
