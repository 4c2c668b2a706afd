//! Streams and their consumer groups. Only strong mode writes them; both modes read them.
//!
//! `layout` maps a stream to cells. `entries` has the commands on entries, `reading` those that deliver them,
//! `groups` and `pending` the consumer groups, and `info` has `XINFO`.

pub(in crate::protocol::command) mod entries;
pub(in crate::protocol::command) mod groups;
mod id;
pub(in crate::protocol::command) mod info;
mod layout;
pub(in crate::protocol::command) mod pending;
pub(in crate::protocol::command) mod reading;

use crate::protocol::command::parse::CommandError;

/// The maximum length of a key or group name that is quoted in an error.
const SHOWN_BYTES_MAX: usize = 1_024;

/// Builds an error by replacing the two `{}` in `template` with names from the client, which need not be UTF-8. For an
/// error with only one name, end the template with `{}` and pass an empty second name.
fn error_with(template: &str, names: [&[u8]; 2]) -> CommandError {
    let names =
        names.map(|name| &name[..name.len().min(SHOWN_BYTES_MAX)]).into_iter().chain([&b""[..]]);
    CommandError::Owned(
        template
            .split("{}")
            .zip(names)
            .flat_map(|(text, name)| [text.as_bytes(), name].concat())
            .collect(),
    )
}

fn no_key_or_group_error(key: &[u8], group: &[u8]) -> CommandError {
    error_with("NOGROUP No such key '{}' or consumer group '{}'", [key, group])
}

fn no_group_error(key: &[u8], group: &[u8]) -> CommandError {
    error_with("NOGROUP No such consumer group '{}' for key name '{}'", [group, key])
}
