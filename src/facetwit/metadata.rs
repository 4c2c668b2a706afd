//! Copies a picture without its metadata, which can say where and by whom it was taken.
//!
//! Each function copies only the parts of its format that are needed to draw the picture. So EXIF, XMP, IPTC, comments,
//! EXIF thumbnails and unknown parts are all dropped, and so is whatever follows the image, such as the video of a motion
//! photo. The EXIF data is replaced by its orientation alone, which keeps the picture upright. Pixels are not decoded.
//!
//! The functions return `None` for a truncated or malformed file. A copy is never longer than its original, apart from a
//! missing padding byte.
//!
//! Sources: ITU-T T.81, annex B; the PNG specification; RFC 9649 (WebP); TIFF 6.0, section 2.

/// What precedes the EXIF data in a JPEG segment, and sometimes in a WebP chunk.
const EXIF_PREFIX: &[u8] = b"Exif\0\0";

pub(super) fn strip_jpeg(bytes: &[u8]) -> Option<Vec<u8>> {
    const END_OF_IMAGE: u8 = 0xD9;
    const START_OF_SCAN: u8 = 0xDA;
    let (start_of_image, mut rest) = bytes.split_at_checked(2)?;
    let (mut copy, mut has_pixels) = (start_of_image.to_vec(), false);
    loop {
        // Any marker may follow fill bytes.
        while let [0xFF, 0xFF, ..] = rest {
            rest = &rest[1..];
        }
        let (&[0xFF, marker], after) = rest.split_first_chunk()? else { return None };
        if marker == END_OF_IMAGE {
            copy.extend([0xFF, marker]);
            return has_pixels.then_some(copy);
        }
        // The length includes its own 2 bytes.
        let length = usize::from(u16::from_be_bytes(*after.first_chunk()?));
        let (data, orientation);
        (data, rest) = (after.get(2..length)?, &after[length..]);
        let kept = match marker {
            // Frame headers, tables and scans.
            0xC0..=0xDF => Some(data),
            // These three say how to interpret the colours.
            0xE0 if data.starts_with(b"JFIF\0") => Some(data),
            0xE2 if data.starts_with(b"ICC_PROFILE\0") => Some(data),
            0xEE if data.starts_with(b"Adobe") => Some(data),
            0xE1 => {
                let exif = data.strip_prefix(EXIF_PREFIX).and_then(orientation_only);
                orientation = exif.map(|exif| [EXIF_PREFIX, &exif].concat());
                orientation.as_deref()
            }
            _ => None,
        };
        if let Some(data) = kept {
            copy.extend([0xFF, marker]);
            copy.extend(u16::try_from(data.len() + 2).ok()?.to_be_bytes());
            copy.extend(data);
        }
        if marker == START_OF_SCAN {
            // The coded pixels have no length. They end at the first marker that is no escaped 0xFF and no restart.
            let ends_scan = |at: &usize| !matches!(rest.get(at + 1), Some(0 | 0xD0..=0xD7 | 0xFF));
            let (pixels, after) = rest.split_at(memchr::memchr_iter(0xFF, rest).find(ends_scan)?);
            copy.extend(pixels);
            (rest, has_pixels) = (after, true);
        }
    }
}

pub(super) fn strip_png(bytes: &[u8]) -> Option<Vec<u8>> {
    const CRC: crc::Crc<u32> = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC);
    // A chunk has a length, a type and a checksum of 4 bytes each.
    const CHUNK_OVERHEAD_BYTES: usize = 12;
    if !bytes.starts_with(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR") {
        return None;
    }
    let (signature, mut rest) = bytes.split_at(8);
    let (mut copy, mut has_pixels) = (signature.to_vec(), false);
    loop {
        let length = u32::from_be_bytes(*rest.first_chunk()?) as usize;
        let (chunk, after) = rest.split_at_checked(length.checked_add(CHUNK_OVERHEAD_BYTES)?)?;
        let (kind, data) = (&chunk[4..8], &chunk[8..8 + length]);
        match kind {
            // The pixels, their animation, and how to interpret their colours.
            b"IHDR" | b"PLTE" | b"IDAT" | b"IEND" | b"tRNS" | b"acTL" | b"fcTL" | b"fdAT"
            | b"gAMA" | b"cHRM" | b"sRGB" | b"iCCP" | b"sBIT" | b"cICP" | b"mDCV" | b"cLLI" => {
                copy.extend(chunk);
            }
            b"eXIf" => {
                if let Some(exif) = orientation_only(data) {
                    let checked = [kind, &exif].concat();
                    copy.extend(u32::try_from(exif.len()).ok()?.to_be_bytes());
                    copy.extend(&checked);
                    copy.extend(CRC.checksum(&checked).to_be_bytes());
                }
            }
            _ => {}
        }
        if kind == b"IEND" {
            return has_pixels.then_some(copy);
        }
        (rest, has_pixels) = (after, has_pixels || kind == b"IDAT");
    }
}

pub(super) fn strip_webp(bytes: &[u8]) -> Option<Vec<u8>> {
    // The bits of a `VP8X` chunk's first byte that announce metadata.
    const HAS_EXIF: u8 = 0x08;
    const HAS_XMP: u8 = 0x04;
    // The file is one chunk, whose data is a tag and then the inner chunks.
    let (_, contents, _) = split_riff_chunk(bytes)?;
    let (tag, mut rest) = contents.split_at_checked(4)?;
    let (mut kept, mut has_exif) = (tag.to_vec(), false);
    while !rest.is_empty() {
        let (kind, data, after) = split_riff_chunk(rest)?;
        match kind {
            b"VP8X" | b"VP8 " | b"VP8L" | b"ALPH" | b"ANIM" | b"ANMF" | b"ICCP" => {
                push_riff_chunk(&mut kept, kind, data)?;
            }
            b"EXIF" => {
                if let Some(exif) = orientation_only(data.strip_prefix(EXIF_PREFIX).unwrap_or(data))
                {
                    push_riff_chunk(&mut kept, kind, &exif)?;
                    has_exif = true;
                }
            }
            _ => {}
        }
        rest = after;
    }
    if let [_, _, _, _, b'V', b'P', b'8', b'X', _, _, _, _, flags, ..] = &mut kept[..] {
        *flags &= !(HAS_XMP | if has_exif { 0 } else { HAS_EXIF });
    }
    let mut copy = Vec::new();
    push_riff_chunk(&mut copy, b"RIFF", &kept)?;
    Some(copy)
}

/// Returns the first chunk's type and data, and what follows it. Data of an odd length is followed by a padding byte.
fn split_riff_chunk(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (kind, rest) = bytes.split_at_checked(4)?;
    let (length, rest) = rest.split_first_chunk()?;
    let (data, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some((kind, data, rest.get(data.len() % 2..).unwrap_or_default()))
}

fn push_riff_chunk(to: &mut Vec<u8>, kind: &[u8], data: &[u8]) -> Option<()> {
    to.extend(kind);
    to.extend(u32::try_from(data.len()).ok()?.to_le_bytes());
    to.extend(data);
    to.extend((data.len() % 2 == 1).then_some(0));
    Some(())
}

/// Returns EXIF data that has only the orientation of `exif`, or `None` if that has none.
fn orientation_only(exif: &[u8]) -> Option<Vec<u8>> {
    const ORIENTATION_TAG: usize = 0x0112;
    // An entry has a tag and a type of 2 bytes each, and a count and a value of 4 bytes each.
    const ENTRY_BYTES: usize = 12;
    let is_little_endian = exif.starts_with(b"II");
    let number = |bytes: &[u8]| {
        let push = |number: usize, byte: &u8| (number << 8) | usize::from(*byte);
        if is_little_endian { bytes.iter().rfold(0, push) } else { bytes.iter().fold(0, push) }
    };
    let (count, entries) = exif.get(number(exif.get(4..8)?)..)?.split_at_checked(2)?;
    let mut entries = entries.chunks(ENTRY_BYTES).take(number(count));
    let entry = entries.find(|it| it.get(..2).map(number) == Some(ORIENTATION_TAG))?;
    let orientation = u8::try_from(number(entry.get(8..10)?)).ok()?;
    // A big-endian header, a directory of one entry with one short integer, and no further directory.
    let header = b"MM\0\x2A\0\0\0\x08";
    let entry = [0x01, 0x12, 0, 3, 0, 0, 0, 1, 0, orientation, 0, 0];
    Some([&header[..], &[0, 1], &entry, &[0; 4]].concat()).filter(|it| it.len() <= exif.len())
}
