//! Encodes and decodes the length-prefixed frames on a QUIC stream.
//!
//! A stream is either a link's *push* stream, for live writes, or carries one *exchange*, a sequence of related frames.
//! It begins with one byte for its type and, for an exchange, the exchange's id. Frames follow. Each has a 4-byte
//! big-endian header and then its payload. The header's top bit marks the last frame of an exchange, and the other bits
//! are the payload's length. A *chunk* is a buffer that quinn reads or writes, regardless of where frames end.
//!
//! Invariants:
//! - A length is checked before anything is allocated. Memory grows with the bytes received, never with the declared
//!   length.
//! - A frame that lies within one received chunk is returned without copying.
//! - Small frames are coalesced into one write, and large ones are written without copying.

use bytes::{Buf, Bytes, BytesMut};

/// The size of a frame's header.
pub(super) const FRAME_HEADER_BYTES: usize = 4;
/// The header bit that marks the last frame of an exchange.
const LAST_FRAME_BIT: u32 = 1 << 31;
/// Frames up to this size are copied into a shared buffer, because a separate chunk would cost more than the copy.
const COPY_BYTES_MAX: usize = 4096;

/// The first byte of the push stream.
pub(super) const STREAM_PUSH: u8 = 1;
/// The first byte of an exchange's stream. The exchange's id follows in 8 bytes.
pub(super) const STREAM_EXCHANGE: u8 = 2;

/// A frame, and whether it is the last of its exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) bytes: Bytes,
    pub(super) is_last: bool,
}

/// A frame's declared length exceeds the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a frame of {claimed} bytes was announced, at most {allowed} are allowed")]
pub(super) struct FrameTooLong {
    claimed: usize,
    allowed: usize,
}

/// Splits a stream of chunks into frames.
#[derive(Debug)]
pub(super) struct FrameReader {
    frame_bytes_max: usize,
    /// The unparsed rest of the latest chunk.
    chunk: Bytes,
    /// The received part of an incomplete frame, including its header.
    partial: BytesMut,
}

impl FrameReader {
    /// A reader that refuses frames of more than `frame_bytes_max` bytes.
    pub(super) fn new(frame_bytes_max: usize) -> Self {
        Self { frame_bytes_max, chunk: Bytes::new(), partial: BytesMut::new() }
    }

    /// Changes the maximum frame size, starting with the next frame.
    pub(super) fn set_frame_bytes_max(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max;
    }

    /// Supplies the next chunk of the stream. All frames of the previous chunk must have been read.
    pub(super) fn feed(&mut self, chunk: Bytes) {
        debug_assert!(self.chunk.is_empty(), "frames are taken out before more is fed");
        self.chunk = chunk;
    }

    /// Returns the number of bytes buffered for an incomplete frame.
    pub(super) fn partial_bytes(&self) -> usize {
        self.partial.len()
    }

    /// Returns the next complete frame, or `None` if more input is needed.
    ///
    /// # Errors
    /// When a frame's declared length exceeds the limit. The stream cannot be read any further.
    pub(super) fn next(&mut self) -> Result<Option<Frame>, FrameTooLong> {
        if self.partial.is_empty() {
            // The fast path: the chunk holds a whole frame, which is returned without copying.
            if let Some((length, is_last)) = self.parse_header(&self.chunk)?
                && self.chunk.len() - FRAME_HEADER_BYTES >= length
            {
                self.chunk.advance(FRAME_HEADER_BYTES);
                return Ok(Some(Frame { bytes: self.chunk.split_to(length), is_last }));
            }
            self.move_to_partial(self.chunk.len());
            return Ok(None);
        }
        // Complete the header first, so that the length is checked before the payload is buffered.
        self.move_to_partial(FRAME_HEADER_BYTES.saturating_sub(self.partial.len()));
        let Some((length, is_last)) = self.parse_header(&self.partial)? else { return Ok(None) };
        self.move_to_partial(FRAME_HEADER_BYTES + length - self.partial.len());
        if self.partial.len() < FRAME_HEADER_BYTES + length {
            return Ok(None);
        }
        let mut bytes = std::mem::take(&mut self.partial).freeze();
        bytes.advance(FRAME_HEADER_BYTES);
        Ok(Some(Frame { bytes, is_last }))
    }

    /// Moves up to `count` bytes from the chunk to the partial frame.
    fn move_to_partial(&mut self, count: usize) {
        let count = count.min(self.chunk.len());
        self.partial.extend_from_slice(&self.chunk.split_to(count));
    }

    /// Parses a frame's header into (length, is last). Returns `None` if the header is incomplete.
    fn parse_header(&self, bytes: &[u8]) -> Result<Option<(usize, bool)>, FrameTooLong> {
        let Some(header) = bytes.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let header = u32::from_be_bytes(*header);
        let claimed = usize::try_from(header & !LAST_FRAME_BIT).unwrap_or(usize::MAX);
        if claimed > self.frame_bytes_max {
            return Err(FrameTooLong { claimed, allowed: self.frame_bytes_max });
        }
        Ok(Some((claimed, header & LAST_FRAME_BIT != 0)))
    }
}

/// Encodes `prefix` followed by `frames`, which it drains, and appends the result to `chunks` in write order.
pub(super) fn encode_frames(prefix: &[u8], frames: &mut Vec<Frame>, chunks: &mut Vec<Bytes>) {
    // Every header goes into the shared buffer, but only the small payloads do.
    let buffered_bytes = |frame: &Frame| match frame.bytes.len() {
        length if length <= COPY_BYTES_MAX => FRAME_HEADER_BYTES + length,
        _ => FRAME_HEADER_BYTES,
    };
    let mut buffer =
        BytesMut::with_capacity(prefix.len() + frames.iter().map(buffered_bytes).sum::<usize>());
    buffer.extend_from_slice(prefix);
    for frame in frames.drain(..) {
        let length = u32::try_from(frame.bytes.len()).expect("frames are limited far below 2 GiB");
        let header = if frame.is_last { length | LAST_FRAME_BIT } else { length };
        buffer.extend_from_slice(&header.to_be_bytes());
        if frame.bytes.len() <= COPY_BYTES_MAX {
            buffer.extend_from_slice(&frame.bytes);
        } else {
            chunks.push(buffer.split().freeze());
            chunks.push(frame.bytes);
        }
    }
    if !buffer.is_empty() {
        chunks.push(buffer.freeze());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frames_of(reader: &mut FrameReader) -> Vec<Frame> {
        std::iter::from_fn(|| reader.next().unwrap()).collect()
    }

    proptest! {
        /// Encoded frames decode unchanged, however the stream is split into chunks.
        #[test]
        fn frames_round_trip_with_any_chunking(
            contents in proptest::collection::vec((proptest::collection::vec(any::<u8>(), 0..6000), any::<bool>()), 0..12),
            chunk_sizes in proptest::collection::vec(1usize..3000, 1..20),
        ) {
            let frames: Vec<Frame> = contents
                .into_iter()
                .map(|(bytes, last)| Frame { bytes: bytes.into(), is_last: last })
                .collect();
            let mut chunks = Vec::new();
            encode_frames(&[], &mut frames.clone(), &mut chunks);
            let mut stream = Bytes::from(chunks.concat());
            let mut reader = FrameReader::new(6000);
            let mut read = Vec::new();
            for chunk_size in chunk_sizes.iter().cycle() {
                if stream.is_empty() {
                    break;
                }
                reader.feed(stream.split_to(*chunk_size.min(&stream.len())));
                read.extend(frames_of(&mut reader));
            }
            prop_assert_eq!(read, frames);
            prop_assert_eq!(reader.partial_bytes(), 0);
        }

        /// Random input yields frames within the limit or an error, and the reader never buffers more than it was fed.
        #[test]
        fn random_input_uses_bounded_memory(chunks in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 0..20)) {
            let mut reader = FrameReader::new(64);
            let mut fed = 0;
            for chunk in chunks {
                fed += chunk.len();
                reader.feed(chunk.into());
                loop {
                    match reader.next() {
                        Ok(Some(frame)) => prop_assert!(frame.bytes.len() <= 64),
                        Ok(None) => break,
                        Err(error) => {
                            prop_assert!(error.claimed > 64);
                            return Ok(());
                        }
                    }
                }
                prop_assert!(reader.partial_bytes() <= fed.min(64 + FRAME_HEADER_BYTES));
            }
        }
    }

    #[test]
    fn a_frame_of_two_gigabytes_is_refused_before_it_costs_memory() {
        let mut reader = FrameReader::new(1 << 20);
        reader.feed(Bytes::from_static(&[0xff, 0xff]));
        assert_eq!(reader.next().unwrap(), None);
        reader.feed(Bytes::from_static(&[0xff, 0xff, 1, 2, 3]));
        let error = reader.next().unwrap_err();
        assert_eq!(error, FrameTooLong { claimed: (1 << 31) - 1, allowed: 1 << 20 });
        assert!(reader.partial_bytes() <= FRAME_HEADER_BYTES);
    }

    #[test]
    fn large_frames_are_not_copied() {
        let large = Bytes::from(vec![7; COPY_BYTES_MAX + 1]);
        let mut chunks = Vec::new();
        let frame = |bytes: Bytes| Frame { bytes, is_last: false };
        let mut frames = vec![frame(large.clone()), frame(Bytes::from_static(b"small"))];
        encode_frames(&[9], &mut frames, &mut chunks);
        assert_eq!(chunks.len(), 3);
        assert_eq!(chunks[0][0], 9);
        assert_eq!(chunks[1].as_ptr(), large.as_ptr());
    }
}
