//! `PFADD`, `PFCOUNT` and `PFMERGE`. A HyperLogLog *sketch* is stored as a string in Redis' format, so that imported
//! keys keep counting.
//!
//! A sketch has 16,384 *registers*. An element's hash selects one of them, and has a *rank*: one more than the number
//! of trailing zeros in its other bits. Each register keeps the highest rank that it has seen. The string is a header
//! followed by the registers, either *dense* (6 bits each) or *sparse* (run-length encoded).
//!
//! The hash and the encodings are part of that format and cannot come from a library that may change them.
//! The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use crate::protocol::command::operation::{Answer, Argument, Execution, Expiry, write_text};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};
use crate::protocol::store::Kind;

/// The number of hash bits that select a register.
const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The rank of a hash whose other bits are all zero.
const RANK_MAX: usize = 65 - INDEX_BITS as usize;
/// The header is `HYLL`, one byte for the encoding (0 dense, 1 sparse), 3 unused bytes and 8 for a cached estimate.
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;

/// A sketch whose sparse form is longer than this is stored densely. The value is Redis' default.
const SPARSE_BYTES_MAX: usize = 3_000;

const NOT_A_SKETCH: CommandError =
    CommandError::Text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: CommandError = CommandError::Text("INVALIDOBJ Corrupted HLL object detected");

/// The registers, one per byte.
struct Sketch(Vec<u8>);

impl Sketch {
    /// Returns the union of the sketches at `keys`.
    fn union(cx: &Execution<'_>, keys: &[Argument<'_>]) -> Result<Self, CommandError> {
        let mut sketch = Self(vec![0; REGISTERS]);
        for key in keys {
            cx.read_as(key, Kind::Text, |view| {
                view.text().map_or(Ok(()), |text| sketch.merge(&text))
            })??;
        }
        Ok(sketch)
    }

    /// Raises each register to its value in the encoded sketch `text`.
    fn merge(&mut self, text: &[u8]) -> Result<(), CommandError> {
        let (header, body) = text.split_at_checked(HEADER_BYTES).ok_or(NOT_A_SKETCH)?;
        match &header[..5] {
            b"HYLL\0" if body.len() == DENSE_BYTES => {
                // Three bytes hold four registers of 6 bits.
                for (registers, bytes) in self.0.chunks_mut(4).zip(body.chunks(3)) {
                    let packed = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], 0]);
                    for (register, shift) in registers.iter_mut().zip([0, 6, 12, 18]) {
                        *register = (*register).max((packed >> shift) as u8 & 63);
                    }
                }
                Ok(())
            }
            b"HYLL\x01" => self.merge_sparse(body).ok_or(CORRUPT),
            _ => Err(NOT_A_SKETCH),
        }
    }

    /// Merges a sparse sketch. Runs are `00llllll` or `01llllll llllllll` for zeros, and `1vvvvvll` for a value.
    /// Lengths `l` and values `v` are stored minus one.
    fn merge_sparse(&mut self, body: &[u8]) -> Option<()> {
        let (mut bytes, mut index) = (body.iter().map(|byte| usize::from(*byte)), 0);
        while let Some(byte) = bytes.next() {
            let (value, length) = match byte >> 6 {
                0 => (0, byte + 1),
                1 => (0, ((byte & 63) << 8 | bytes.next()?) + 1),
                _ => ((byte >> 2 & 31) as u8 + 1, (byte & 3) + 1),
            };
            self.0
                .get_mut(index..index + length)?
                .iter_mut()
                .for_each(|register| *register = value.max(*register));
            index += length;
        }
        (index == REGISTERS).then_some(())
    }

    fn encode(&self) -> Vec<u8> {
        let sparse = self.encode_sparse();
        let mut text = b"HYLL".to_vec();
        text.push(sparse.is_some().into());
        text.resize(HEADER_BYTES - 1, 0);
        // Set the top bit of the header's last byte, which tells Redis that the cached estimate is stale.
        text.push(0x80);
        text.extend(sparse.unwrap_or_else(|| {
            let pack = |four: &[u8]| {
                four.iter().rev().fold(0, |packed, rank| packed << 6 | u32::from(*rank))
            };
            self.0.chunks(4).flat_map(|four| pack(four).to_le_bytes().into_iter().take(3)).collect()
        }));
        text
    }

    /// Encodes the registers as the runs that `merge_sparse` describes. Returns `None` if a value exceeds 32, which a
    /// run cannot hold, or if the result is too long.
    fn encode_sparse(&self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        for run in self.0.chunk_by(PartialEq::eq) {
            // A run of a non-zero value covers at most four registers.
            match (run[0], run.len() - 1) {
                (0, stored_length @ ..64) => body.push(stored_length as u8),
                (0, stored_length) => body.extend((0x4000 | stored_length as u16).to_be_bytes()),
                (value @ ..=32, _) => body.extend(
                    run.chunks(4).map(|chunk| 0x80 | (value - 1) << 2 | (chunk.len() as u8 - 1)),
                ),
                _ => return None,
            }
            if HEADER_BYTES + body.len() > SPARSE_BYTES_MAX {
                return None;
            }
        }
        Some(body)
    }

    /// Adds an element. Returns whether a register has changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur64a(element);
        // The extra 1 bit limits the rank to `RANK_MAX`.
        let rank = (hash >> INDEX_BITS | 1 << (RANK_MAX - 1)).trailing_zeros() as u8 + 1;
        let register = &mut self.0[hash as usize % REGISTERS];
        let before = std::mem::replace(register, rank.max(*register));
        rank > before
    }

    /// Estimates the number of distinct elements by Ertl's formula, from the number of registers with each rank.
    fn estimate(&self) -> i64 {
        let mut registers_by_rank = [0.0; 64];
        self.0.iter().for_each(|rank| registers_by_rank[usize::from(*rank)] += 1.0);
        let registers = REGISTERS as f64;
        let saturated = registers * tau(1.0 - registers_by_rank[RANK_MAX] / registers);
        let sum = registers_by_rank[1..RANK_MAX]
            .iter()
            .rev()
            .fold(saturated, |sum, count| (sum + count) / 2.0);
        (0.5 / std::f64::consts::LN_2 * registers * registers
            / (sum + registers * sigma(registers_by_rank[0] / registers)))
        .round() as i64
    }
}

/// Ertl's correction for empty registers, where x is their `share`: x + Σ x^(2^k) · 2^(k−1).
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let terms = std::iter::successors(Some((share * share, 1.0)), |(power, factor)| {
        Some((power * power, factor * 2.0))
    });
    terms.take(64).fold(share, |sum, (power, factor)| sum + power * factor)
}

/// Ertl's correction for saturated registers, where x is the `share` of the others:
/// (1 − x − Σ (1 − x^(2^−k))² · 2^−k) / 3.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let terms = std::iter::successors(Some((share.sqrt(), 0.5)), |(root, factor)| {
        Some((root.sqrt(), factor / 2.0))
    });
    terms
        .take(64)
        .fold(1.0 - share, |sum, (root, factor)| sum - (1.0 - root) * (1.0 - root) * factor)
        / 3.0
}

/// Austin Appleby's MurmurHash64A with Redis' seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    const SEED: u64 = 0xadc8_3b19;
    let xor_shift = |number: u64| number ^ number >> 47;
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let hash =
        bytes.chunks(8).fold(SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR), |hash, chunk| {
            let mixed = match chunk.len() {
                8 => xor_shift(word(chunk).wrapping_mul(FACTOR)).wrapping_mul(FACTOR),
                _ => word(chunk),
            };
            (hash ^ mixed).wrapping_mul(FACTOR)
        });
    xor_shift(xor_shift(hash).wrapping_mul(FACTOR))
}

/// Writes a sketch, with the keyspace event `pfadd`.
fn write_sketch(cx: &mut Execution<'_>, key: &[u8], sketch: &Sketch) {
    cx.set_events("pfadd", "");
    write_text(cx, key, &sketch.encode(), Expiry::Keep);
}

pub(in crate::protocol::command) fn pfadd(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let key = request.argument(1);
    let (mut sketch, mut is_changed) = (Sketch::union(cx, &[key])?, cx.kind(&key).is_none());
    request.arguments_from(2).iter().for_each(|element| is_changed |= sketch.add(element));
    if is_changed {
        write_sketch(cx, &key, &sketch);
    }
    Ok(Answer::flag(is_changed))
}

pub(in crate::protocol::command) fn pfcount(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    Ok(Answer::Integer(Sketch::union(cx, &request.arguments_from(1))?.estimate()))
}

pub(in crate::protocol::command) fn pfmerge(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let sketch = Sketch::union(cx, &request.arguments_from(1))?;
    write_sketch(cx, &request.argument(1), &sketch);
    Ok(Answer::Ok)
}
