//! Checks an uploaded picture by its content, without decoding the pixels, and removes its metadata.

use imagesize::ImageType;

use super::metadata;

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

/// A picture that may be stored and shown.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Picture {
    pub(crate) media_type: &'static str,
    pub(crate) bytes: Vec<u8>,
}

/// Returns an acceptable picture without its metadata.
pub(crate) fn accept(bytes: &[u8]) -> Result<Picture, PictureError> {
    if bytes.len() > BYTES_MAX {
        return Err(PictureError::TooManyBytes);
    }
    let (media_type, stripped) = match imagesize::image_type(bytes) {
        Ok(ImageType::Png) => ("image/png", metadata::strip_png(bytes)),
        Ok(ImageType::Jpeg) => ("image/jpeg", metadata::strip_jpeg(bytes)),
        Ok(ImageType::Webp) => ("image/webp", metadata::strip_webp(bytes)),
        _ => return Err(unsupported(bytes)),
    };
    let bytes = stripped.ok_or(PictureError::Damaged)?;
    let size = imagesize::blob_size(&bytes).map_err(|_| PictureError::Damaged)?;
    let pixels = size.width.saturating_mul(size.height);
    if pixels == 0 {
        return Err(PictureError::Damaged);
    }
    if pixels > MEGAPIXELS_MAX * 1_000_000 {
        return Err(PictureError::TooManyPixels(size.width, size.height));
    }
    Ok(Picture { media_type, bytes })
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
