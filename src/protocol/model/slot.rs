//! Hash slots and hash tags, as in the Redis Cluster specification.

use crc::{CRC_16_XMODEM, Crc, Table};

use super::database::Database;

/// The number of hash slots.
pub(crate) const SLOTS: u32 = 16_384;

static CRC16: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

/// The hash slot of a key. A name has the same slot in every database.
#[inline]
pub(crate) fn slot_of(key: &[u8]) -> u16 {
    let (_, name) = Database::split(key);
    CRC16.checksum(hash_tag(name).unwrap_or(name)) % SLOTS as u16
}

/// The part of a key between its first `{` and the next `}`, unless that is empty.
#[inline]
pub(crate) fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[memchr::memchr(b'{', key)? + 1..];
    memchr::memchr(b'}', rest).filter(|length| *length > 0).map(|length| &rest[..length])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_and_tags_are_those_of_redis_cluster() {
        assert_eq!((slot_of(b"123456789"), slot_of(b"foo"), slot_of(b"")), (0x31c3, 12_182, 0));
        for (key, hashed) in [("{a}.b", "a"), ("x{{a}}", "{a"), ("x{a}{b}", "a")] {
            assert_eq!(slot_of(key.as_bytes()), CRC16.checksum(hashed.as_bytes()) % 16_384);
        }
        for key in ["x{}{a}", "x{a", "}a{"] {
            assert_eq!(slot_of(key.as_bytes()), CRC16.checksum(key.as_bytes()) % 16_384);
        }
        assert!(Database::all().all(|it| slot_of(&it.stored_key(b"foo")) == 12_182));
    }
}
