//! Keyspace notifications: selects the key changes to publish, and builds their messages.
//!
//! The setting `notify-keyspace-events` uses Redis' letters: `K` for messages on the key's channel
//! (`__keyspace@0__:<key>`), `E` for messages on the event's channel (`__keyevent@0__:<event>`), and one letter for
//! each class of events. Notifications report changes to this node's cells, including writes replicated from peers, so
//! each node notifies its own clients. Redis' `m` (key miss) and `n` (new key) are refused, because those events are
//! not generated here.

use std::sync::atomic::{AtomicU16, Ordering};

use crate::protocol::change::Change;
use crate::protocol::message::Published;
use crate::protocol::model::database::Database;

/// The letters of the classes, in the order in which Redis shows them; `A` stands for all of them.
const CLASSES: &str = "g$lshzxetd";

const ALL: u16 = (1 << CLASSES.len()) - 1;

const OF_KEY: u16 = 1 << 12;
const OF_EVENT: u16 = 1 << 13;

/// The `notify-keyspace-events` setting, as bit flags. By default nothing is published.
#[derive(Debug, Default)]
pub(super) struct Notify(AtomicU16);

impl Notify {
    /// Changes the setting. Returns `false` and changes nothing if a letter is invalid.
    pub(super) fn set(&self, letters: &[u8]) -> bool {
        let mut flags = 0;
        for letter in letters {
            flags |= match (letter, class(char::from(*letter))) {
                (_, Some(at)) => 1 << at,
                (b'A', _) => ALL,
                (b'K', _) => OF_KEY,
                (b'E', _) => OF_EVENT,
                _ => return false,
            };
        }
        self.0.store(flags, Ordering::Relaxed);
        true
    }

    /// Copies the current setting, for changes that an event loop publishes later.
    pub(super) fn snapshot(&self) -> Self {
        Self(self.0.load(Ordering::Relaxed).into())
    }

    /// Whether anything is published.
    pub(super) fn is_on(&self) -> bool {
        let flags = self.0.load(Ordering::Relaxed);
        flags & (OF_KEY | OF_EVENT) != 0 && flags & ALL != 0
    }

    /// Formats the setting as Redis does.
    pub(super) fn letters(&self) -> String {
        let flags = self.0.load(Ordering::Relaxed);
        let is_set = |(at, _): &(usize, char)| flags & (1 << at) != 0;
        let mut letters: String = match flags & ALL {
            ALL => "A".to_owned(),
            _ => CLASSES.chars().enumerate().filter(is_set).map(|(_, letter)| letter).collect(),
        };
        for (flag, letter) in [(OF_KEY, 'K'), (OF_EVENT, 'E')] {
            if flags & flag != 0 {
                letters.push(letter);
            }
        }
        letters
    }

    /// Returns the messages to publish for a change to `key`.
    pub(super) fn messages(&self, key: &[u8], change: Change) -> impl Iterator<Item = Published> {
        let flags = self.0.load(Ordering::Relaxed);
        let wanted = class(change.class).is_some_and(|at| flags & (1 << at) != 0);
        let (database, key) = Database::split(key);
        let event = change.name.as_bytes();
        let message = |flag: u16, prefix: &str, channel: &[u8], message: &[u8]| {
            (wanted && flags & flag != 0).then(|| Published {
                channel: [format!("__{prefix}@{database}__:").as_bytes(), channel].concat().into(),
                message: message.into(),
            })
        };
        let of_key = message(OF_KEY, "keyspace", key, event);
        let of_event = message(OF_EVENT, "keyevent", event, key);
        of_key.into_iter().chain(of_event)
    }
}

fn class(letter: char) -> Option<usize> {
    CLASSES.find(letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The letters are formatted as in Redis 7: in its order, with `A` for all classes.
    #[test]
    fn letters_are_shown_as_in_redis() {
        let notify = Notify::default();
        for (given, shown, is_on) in [
            ("", "", false),
            ("KEA", "AKE", true),
            ("Kx", "xK", true),
            ("Elg$", "g$lE", true),
            ("K", "K", false),
            ("A", "A", false),
            ("g$lshzxetdKE", "AKE", true),
        ] {
            assert!(notify.set(given.as_bytes()), "{given}");
            assert_eq!(notify.letters(), shown);
            assert_eq!(notify.is_on(), is_on, "{given}");
        }
        assert!(!notify.set(b"KEq") && !notify.set(b"KEm") && !notify.set(b"KEn"));
        assert_eq!(notify.letters(), "AKE", "a refused setting changes nothing");
    }

    /// Only the enabled classes are published, and only on the enabled channels.
    #[test]
    fn what_was_asked_for_is_told() {
        let notify = Notify::default();
        let told = |key: &[u8], change| -> Vec<String> {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let messages = notify.messages(key, change);
            messages.map(|it| text(&it.channel) + " " + &text(&it.message)).collect()
        };
        let deleted = Change::DELETED;
        assert!(told(b"k", deleted).is_empty());
        assert!(notify.set(b"KEg"));
        assert_eq!(told(b"k", deleted), ["__keyspace@0__:k del", "__keyevent@0__:del k"]);
        assert!(told(b"k", Change::EXPIRED).is_empty());
        assert!(notify.set(b"Ex"));
        assert_eq!(told(b"k", Change::EXPIRED), ["__keyevent@0__:expired k"]);
        assert!(told(b"k", deleted).is_empty());
    }
}
