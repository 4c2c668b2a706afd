//! Predicts the collisions in Lua 5.1's hash tables, so that `meter` can charge them to a script's budget. Lua does not
//! report them.
//!
//! Lua keeps every string once, in a chained hash table, and hashes at most 32 of its bytes. Strings of one length that
//! differ only elsewhere share a *chain*, and creating another such string compares it with every *link* of that chain.
//! Numbers can collide as table keys in the same way. The types here model the chains' lengths with copies of Lua's
//! hash functions (`luaS_newlstr` and `hashnum`). Those copies decide what a script is charged, so they are part of the
//! sandbox's behaviour.
//!
//! Costs are given as *work*, whose unit is about one Lua instruction.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use twox_hash::XxHash3_64;

/// A chain of up to this length is normal, and costs nothing extra.
const FREE_LINKS: u32 = 4;

/// The work of following one link, usually a cache miss.
const LINK_WORK: u64 = 2;

/// Comparing this many bytes costs one unit of work. If two strings differ within a prefix of this length, comparing
/// them costs nothing beyond `LINK_WORK`.
pub(super) const COMPARED_BYTES_PER_UNIT: usize = 128;

/// The initial size of a modelled table.
const BUCKETS_MIN: usize = 64;

/// The cost of adding a value to a hash table, and whether the value was new.
pub(super) struct InsertionCost {
    pub(super) work: u64,
    pub(super) is_new: bool,
}

/// A model of an interpreter's string table.
#[derive(Default)]
pub(super) struct Strings {
    all: Chains<false>,
    /// The strings of at least `COMPARED_BYTES_PER_UNIT` bytes, chained by their hash together with their prefix of
    /// that length. To compare two strings of one such chain, Lua must read beyond the prefix, which costs extra work.
    same_prefix: Chains<false>,
}

/// The numbers that are table keys, as if all were in one table.
#[derive(Default)]
pub(super) struct Numbers(Chains<true>);

/// The chain lengths of a hash table that doubles when it is full. Lua selects a string's bucket by the low bits of its
/// hash. For numbers it divides by an odd number, the table's size minus one, which `HAS_ODD_MODULUS` models.
#[derive(Default)]
struct Chains<const HAS_ODD_MODULUS: bool> {
    /// For each member, a 64-bit hash of its whole content, which identifies it, and its hash in Lua. The iteration
    /// order has no effect on any result.
    members: HashTable<(u64, u32)>,
    /// The number of members in each bucket.
    chain_lengths: Vec<u32>,
}

impl Strings {
    pub(super) fn add(&mut self, bytes: &[u8]) -> InsertionCost {
        let work = self.creation_work(bytes);
        let (hash, prefix_hash) = string_and_prefix_hashes(bytes);
        let content_hash = XxHash3_64::oneshot(bytes);
        if let Some(prefix_hash) = prefix_hash {
            self.same_prefix.insert(content_hash, prefix_hash);
        }
        InsertionCost { work, is_new: self.all.insert(content_hash, hash) }
    }

    pub(super) fn remove(&mut self, bytes: &[u8]) {
        let content_hash = XxHash3_64::oneshot(bytes);
        self.all.remove(content_hash);
        self.same_prefix.remove(content_hash);
    }

    /// Returns the work that collisions add to creating this string: following the links, and comparing with the
    /// strings that share its prefix.
    pub(super) fn creation_work(&self, bytes: &[u8]) -> u64 {
        let (hash, prefix_hash) = string_and_prefix_hashes(bytes);
        let compared_count =
            prefix_hash.map_or(0, |prefix_hash| self.same_prefix.excess_links(prefix_hash));
        LINK_WORK * self.all.excess_links(hash)
            + compared_count * (bytes.len() / COMPARED_BYTES_PER_UNIT) as u64
    }

    /// Returns an upper bound on the work of looking up this string in a table, which compares only addresses.
    pub(super) fn lookup_work(&self, bytes: &[u8]) -> u64 {
        self.all.excess_links(string_hash(bytes))
    }
}

impl Numbers {
    pub(super) fn add(&mut self, number: f64) -> InsertionCost {
        let work = self.lookup_work(number);
        let content_hash = XxHash3_64::oneshot(&canonical_bits(number).to_le_bytes());
        InsertionCost { work, is_new: self.0.insert(content_hash, number_hash(number)) }
    }

    pub(super) fn lookup_work(&self, number: f64) -> u64 {
        self.0.excess_links(number_hash(number))
    }
}

impl<const HAS_ODD_MODULUS: bool> Chains<HAS_ODD_MODULUS> {
    fn bucket(hash: u32, buckets: usize) -> usize {
        if HAS_ODD_MODULUS { hash as usize % (buckets - 1) } else { hash as usize & (buckets - 1) }
    }

    /// Returns the number of links by which the chain of `hash` exceeds `FREE_LINKS`.
    fn excess_links(&self, hash: u32) -> u64 {
        match self.chain_lengths.len() {
            0 => 0,
            buckets => {
                self.chain_lengths[Self::bucket(hash, buckets)].saturating_sub(FREE_LINKS).into()
            }
        }
    }

    /// Inserts a member. Returns whether it is new.
    fn insert(&mut self, content_hash: u64, hash: u32) -> bool {
        if self.members.len() >= self.chain_lengths.len() {
            let buckets = BUCKETS_MIN.max(2 * self.chain_lengths.len());
            self.chain_lengths = vec![0; buckets];
            for (_, hash) in &self.members {
                self.chain_lengths[Self::bucket(*hash, buckets)] += 1;
            }
        }
        let entry = self.members.entry(
            content_hash,
            |(stored_hash, _)| *stored_hash == content_hash,
            |(stored_hash, _)| *stored_hash,
        );
        let Entry::Vacant(entry) = entry else { return false };
        entry.insert((content_hash, hash));
        let bucket = Self::bucket(hash, self.chain_lengths.len());
        self.chain_lengths[bucket] += 1;
        true
    }

    fn remove(&mut self, content_hash: u64) {
        if let Ok(entry) =
            self.members.find_entry(content_hash, |(stored_hash, _)| *stored_hash == content_hash)
        {
            let ((_, hash), _) = entry.remove();
            let bucket = Self::bucket(hash, self.chain_lengths.len());
            self.chain_lengths[bucket] -= 1;
        }
    }
}

/// Returns Lua's hash of a string. For a long string it also returns the hash for `Strings::same_prefix`, which depends
/// on the prefix too.
fn string_and_prefix_hashes(bytes: &[u8]) -> (u32, Option<u32>) {
    let (hash, prefix) = (string_hash(bytes), bytes.get(..COMPARED_BYTES_PER_UNIT));
    (hash, prefix.map(|prefix| hash ^ XxHash3_64::oneshot(prefix) as u32))
}

/// Lua's string hash. It reads every `step`th byte, from the end.
fn string_hash(bytes: &[u8]) -> u32 {
    let step = (bytes.len() >> 5) + 1;
    let (mut hash, mut end) = (bytes.len() as u32, bytes.len());
    while end >= step {
        hash ^= (hash << 5).wrapping_add(hash >> 2).wrapping_add(bytes[end - 1].into());
        end -= step;
    }
    hash
}

/// Lua's number hash: the sum of the two halves of the number's bits.
fn number_hash(number: f64) -> u32 {
    (canonical_bits(number) as u32).wrapping_add((canonical_bits(number) >> 32) as u32)
}

/// Returns a number's bits, or 0 for a NaN, whose sign depends on the processor.
fn canonical_bits(number: f64) -> u64 {
    if number.is_nan() { 0 } else { number.to_bits() }
}
