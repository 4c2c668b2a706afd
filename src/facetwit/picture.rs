//! Checks an uploaded picture by its content, without decoding the pixels.
//!
//! Pictures are stored unchanged. The browser applies the EXIF orientation, and data after the end of the image (motion
//! photos, gain maps) is kept.
//!
//! To detect a truncated file, each format has a function that returns the offset at which the image ends, or `None` if
//! its structure is invalid.

use imagesize::ImageType;

/// The largest picture. With its note, it must fit the 16 MiB that a strong-mode request may have.
pub(crate) const BYTES_MAX: usize = 15 << 20;

/// Enough for a 64-megapixel camera. The limit protects browsers, which need 4 bytes a pixel however small the file is.
const MEGAPIXELS_MAX: usize = 65;

/// Why a picture is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PictureError {
    #[error("The picture is larger than {} MiB. Export it at a smaller size.", BYTES_MAX >> 20)]
    TooManyBytes,
    #[error(
        "The picture has {0} × {1} pixels. Scale it down to at most {MEGAPIXELS_MAX} megapixels."
    )]
    TooManyPixels(usize, usize),
    #[error(
        "HEIC and AVIF pictures are not supported. Export the photo as JPEG; on an iPhone, choose \
         Settings > Camera > Formats > Most Compatible."
    )]
    Heic,
    #[error("SVG and other markup can contain scripts. Export the picture as PNG.")]
    Markup,
    #[error("GIF pictures are not supported. Save one frame as PNG.")]
    Gif,
    #[error("The picture is truncated or damaged. Copy or export it again.")]
    Damaged,
    #[error("This file is not a picture that FaceTwit accepts. Choose a PNG, JPEG or WebP file.")]
    Unknown,
}

/// Returns the media type of an acceptable picture.
pub(crate) fn check(bytes: &[u8]) -> Result<&'static str, PictureError> {
    if bytes.len() > BYTES_MAX {
        return Err(PictureError::TooManyBytes);
    }
    let (media_type, end) = match imagesize::image_type(bytes) {
        Ok(ImageType::Png) => ("image/png", png_end(bytes)),
        Ok(ImageType::Jpeg) => ("image/jpeg", jpeg_end(bytes)),
        Ok(ImageType::Webp) => ("image/webp", webp_end(bytes)),
        _ => return Err(unsupported(bytes)),
    };
    let size = imagesize::blob_size(bytes).map_err(|_| PictureError::Damaged)?;
    let pixels = size.width.saturating_mul(size.height);
    if pixels == 0 || end.is_none_or(|end| end > bytes.len()) {
        return Err(PictureError::Damaged);
    }
    if pixels > MEGAPIXELS_MAX * 1_000_000 {
        return Err(PictureError::TooManyPixels(size.width, size.height));
    }
    Ok(media_type)
}

/// Recognizes common unsupported formats, to give specific advice.
fn unsupported(bytes: &[u8]) -> PictureError {
    const UTF8_BOM: &[u8] = b"\xEF\xBB\xBF";
    match bytes.strip_prefix(UTF8_BOM).unwrap_or(bytes).trim_ascii_start() {
        [b'<', ..] => PictureError::Markup,
        [b'G', b'I', b'F', b'8', ..] => PictureError::Gif,
        _ => match bytes.get(4..12) {
            Some(b"ftypheic" | b"ftypheix" | b"ftypmif1" | b"ftypavif") => PictureError::Heic,
            _ => PictureError::Unknown,
        },
    }
}

/// Follows the chunks from `IHDR` past the pixel data to `IEND`.
fn png_end(bytes: &[u8]) -> Option<usize> {
    const SIGNATURE_BYTES: usize = 8;
    // A chunk has a length, a type and a checksum of 4 bytes each.
    const CHUNK_OVERHEAD_BYTES: usize = 12;
    if !bytes.starts_with(b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR") {
        return None;
    }
    let (mut offset, mut has_pixels) = (SIGNATURE_BYTES, false);
    loop {
        let (length, rest) = bytes.get(offset..)?.split_first_chunk()?;
        offset =
            (offset + CHUNK_OVERHEAD_BYTES).checked_add(u32::from_be_bytes(*length) as usize)?;
        match rest.get(..4)? {
            b"IDAT" => has_pixels = true,
            b"IEND" => return has_pixels.then_some(offset),
            _ => {}
        }
    }
}

/// Finds the end marker after the first scan. The segments before the scan are skipped by their lengths, because an
/// EXIF thumbnail in them has an end marker too.
fn jpeg_end(bytes: &[u8]) -> Option<usize> {
    const START_OF_SCAN: u8 = 0xDA;
    const END_OF_IMAGE: &[u8] = b"\xFF\xD9";
    const MARKER_BYTES: usize = 2;
    let mut offset = MARKER_BYTES;
    loop {
        let &[0xFF, marker, high, low] = bytes.get(offset..)?.first_chunk()? else { return None };
        offset += MARKER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        if marker == START_OF_SCAN {
            return Some(
                offset + memchr::memmem::find(bytes.get(offset..)?, END_OF_IMAGE)? + MARKER_BYTES,
            );
        }
    }
}

/// The RIFF header is a tag of 4 bytes, and then 4 bytes with the length of everything after these 8.
fn webp_end(bytes: &[u8]) -> Option<usize> {
    (u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize).checked_add(8)
}
