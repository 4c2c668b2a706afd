//! FaceTwit, compiled outside the crate: it builds only if it keeps to the public API.

#[allow(dead_code, reason = "only a class closes an application")]
#[path = "../../src/facetwit/mod.rs"]
mod app;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use app::picture::{self, PictureError};
use app::{store, text};
use async_std::task::{self, block_on};
use quorumor::protocol::id::NodeId;
use quorumor::protocol::operation::Mode;
use quorumor::server::{Cluster, LinkFault, LocalOptions};

const SEA: &[u8] = include_bytes!("../../src/facetwit/assets/sea.png");

/// Progressive, with an EXIF orientation and an embedded thumbnail that has its own end marker.
const JPEG: &[u8] = include_bytes!("../browser/facetwit/rotated.jpg");
const WEBP: &[u8] = include_bytes!("../browser/facetwit/lossy.webp");

const DEADLINE: Duration = Duration::from_secs(60);

/// Three linked, ready peers in eventual mode.
async fn start() -> (Cluster, Vec<NodeId>) {
    let cluster = Cluster::start_local(LocalOptions::default()).await.expect("a local cluster");
    let started = Instant::now();
    for node in cluster.nodes() {
        while node.status().peers.len() < 2 || node.unready().await.is_some() {
            assert!(started.elapsed() < DEADLINE, "the peers did not link and become ready");
            task::sleep(Duration::from_millis(20)).await;
        }
    }
    let ids = cluster.peers().iter().map(|peer| peer.id).collect();
    (cluster, ids)
}

/// The picture followed by other data, as in a motion photo.
fn padded(picture: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = picture.to_vec();
    bytes.resize(length, 0x55);
    bytes
}

/// [`JPEG`] with further coded pixels, which stay when its metadata is removed.
fn enlarged(length: usize, fill: u8) -> Vec<u8> {
    let mut bytes = picture::accept(JPEG).expect("a picture").bytes;
    let end_of_image = bytes.split_off(bytes.len() - 2);
    bytes.resize(length - 2, fill);
    [bytes, end_of_image].concat()
}

fn media_type_of(bytes: &[u8]) -> Result<&'static str, PictureError> {
    picture::accept(bytes).map(|it| it.media_type)
}

/// Little-endian EXIF data with the orientation 6, and a GPS directory that names a place.
const EXIF: &[u8] = b"II*\0\x08\0\0\0\x02\0\
    \x12\x01\x03\0\x01\0\0\0\x06\0\0\0\x25\x88\x04\0\x01\0\0\0\x26\0\0\0\0\0\0\0\
    \x01\0\x1c\0\x07\0\x04\0\0\0HOME\0\0\0\0";

/// The same with only the orientation, and big-endian.
const UPRIGHT: &[u8] = b"MM\0*\0\0\0\x08\0\x01\x01\x12\0\x03\0\0\0\x01\0\x06\0\0\0\0\0\0";

const XMP: &[u8] = b"<rdf:Description exif:GPSLatitude='HOME'/>.";

/// Pictures with a location wherever their format allows one, each with what must remain of it.
fn located_pictures() -> [(Vec<u8>, Vec<u8>); 3] {
    let segment = |marker: u8, prefix: &[u8], data: &[u8]| {
        let length = (2 + prefix.len() + data.len()) as u16;
        [&[0xFF, marker], &length.to_be_bytes()[..], prefix, data].concat()
    };
    // The fixture's own EXIF segment lies between these two parts.
    let (head, scans, end) = (&JPEG[..20], &JPEG[738..JPEG.len() - 2], &JPEG[JPEG.len() - 2..]);
    let (exif, upright) = (segment(0xE1, b"Exif\0\0", EXIF), segment(0xE1, b"Exif\0\0", UPRIGHT));
    let xmp = segment(0xE1, b"http://ns.adobe.com/xap/1.0/\0", XMP);
    let (iptc, comment) = (segment(0xED, b"Photoshop 3.0\0", b"HOME"), segment(0xFE, b"", b"HOME"));
    let jpeg = [head, &exif, &xmp, &iptc, scans, &comment, end, b"a video of HOME"].concat();
    let clean_jpeg = [head, &upright, scans, end].concat();

    let chunk = |kind: &[u8], data: &[u8]| {
        let checksum = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC).checksum(&[kind, data].concat());
        [&(data.len() as u32).to_be_bytes(), kind, data, &checksum.to_be_bytes()].concat()
    };
    let (head, pixels) = SEA.split_at(33);
    let text = [chunk(b"iTXt", XMP), chunk(b"tEXt", b"Comment\0HOME")].concat();
    let png = [head, &chunk(b"eXIf", EXIF), &text, pixels, b"HOME"].concat();
    let clean_png = [head, &chunk(b"eXIf", UPRIGHT), pixels].concat();

    let chunk = |kind: &[u8], data: &[u8]| {
        [kind, &(data.len() as u32).to_le_bytes(), data, &[0][..data.len() % 2]].concat()
    };
    let webp = |flags: u8, metadata: &[u8]| {
        let header = chunk(b"VP8X", &[flags, 0, 0, 0, 63, 0, 0, 39, 0, 0]);
        chunk(b"RIFF", &[b"WEBP", &header[..], &WEBP[12..], metadata].concat())
    };
    let located_webp = webp(0x0C, &[chunk(b"XMP ", XMP), chunk(b"EXIF", EXIF)].concat());
    [(jpeg, clean_jpeg), (png, clean_png), (located_webp, webp(0x08, &chunk(b"EXIF", UPRIGHT)))]
}

#[test]
fn a_post_keeps_only_the_pixels_and_the_orientation() {
    block_on(async {
        let (cluster, ids) = start().await;
        for (located, clean) in located_pictures() {
            store::post(&cluster, ids[0], "p", "note", &located).await.unwrap();
            let (_, stored) = store::read_picture(&cluster, ids[0], "p").await.unwrap().unwrap();
            assert_eq!(stored.escape_ascii().to_string(), clean.escape_ascii().to_string());
        }
        cluster.close().await;
    });
}

/// A download treats the stored picture like an upload, so whatever was accepted must pass again unchanged.
#[test]
fn a_damaged_picture_is_refused_or_stays_acceptable() {
    for (located, _) in located_pictures() {
        for at in 0..located.len() {
            for byte in [0, 1, 0xFF] {
                let mut damaged = located.clone();
                damaged[at] = byte;
                if let Ok(accepted) = picture::accept(&damaged) {
                    assert_eq!(picture::accept(&accepted.bytes), Ok(accepted), "{byte} at {at}");
                }
            }
        }
    }
}

#[test]
fn a_note_has_at_most_144_characters_whatever_their_size() {
    for character in ["a", "語", "e\u{301}", "🇳🇴", "👩🏽‍❤️‍💋‍👨🏿"] {
        assert_eq!(text::check_message("note", &character.repeat(144)), Ok(()), "{character}");
        let refusal = text::check_message("note", &character.repeat(145)).unwrap_err();
        assert!(refusal.contains("145 characters"), "{refusal}");
    }
}

#[test]
fn empty_text_control_characters_and_endless_marks_are_refused() {
    let marks = format!("a{}", "\u{301}".repeat(3000));
    for (text, reason) in
        [(" ", "empty"), ("a\nb", "control"), ("\x1b[2J", "control"), (&marks, "bytes")]
    {
        assert!(text::check_message("note", text).unwrap_err().contains(reason), "{text:?}");
        assert!(text::check_name("name", text).unwrap_err().contains(reason), "{text:?}");
    }
}

#[test]
fn whole_pictures_pass_and_every_truncation_is_refused() {
    for (bytes, media_type) in [(SEA, "image/png"), (JPEG, "image/jpeg"), (WEBP, "image/webp")] {
        assert_eq!(media_type_of(bytes), Ok(media_type));
        assert_eq!(media_type_of(&padded(bytes, picture::BYTES_MAX)), Ok(media_type));
        let too_long = padded(bytes, picture::BYTES_MAX + 1);
        assert_eq!(media_type_of(&too_long), Err(PictureError::TooManyBytes));
        for length in 0..bytes.len() {
            let expected = if length < 12 { PictureError::Unknown } else { PictureError::Damaged };
            assert_eq!(media_type_of(&bytes[..length]), Err(expected), "{media_type}, {length}");
        }
    }
}

#[test]
fn pixels_are_bounded() {
    let sized = |width: u32, height: u32| {
        media_type_of(
            &[&SEA[..16], &width.to_be_bytes(), &height.to_be_bytes(), &SEA[24..]].concat(),
        )
    };
    assert_eq!(sized(9248, 6936), Ok("image/png"));
    assert_eq!(sized(16320, 12240), Err(PictureError::TooManyPixels(16320, 12240)));
    assert!(matches!(sized(u32::MAX, u32::MAX), Err(PictureError::TooManyPixels(..))));
    assert_eq!(sized(0, 10), Err(PictureError::Damaged));
}

#[test]
fn other_formats_are_named() {
    for (bytes, expected) in [
        (&b"\0\0\0\x18ftypheic\0\0\0\0mif1heic"[..], PictureError::Heic),
        (b"\xEF\xBB\xBF\n<?xml version=\"1.0\"?><svg/>", PictureError::Markup),
        (b"GIF89a\x01\0\x01\0\0\0\0;", PictureError::Gif),
        (b"%PDF-1.7 and so on", PictureError::Unknown),
    ] {
        assert_eq!(media_type_of(bytes), Err(expected));
    }
}

#[test]
fn concurrent_posts_never_mix_picture_and_note() {
    block_on(async {
        let (cluster, ids) = start().await;
        let mut cut = LinkFault::default();
        cut.cut = true;
        for other in &ids[1..] {
            cluster.set_link(ids[0], *other, cut).await.unwrap();
        }
        let (sea, city) = (enlarged(3 << 20, 1), enlarged(1 << 20, 2));
        let first = store::post(&cluster, ids[0], "p", "sea", &sea).await.unwrap();
        let second = store::post(&cluster, ids[1], "p", "city", &city).await.unwrap();
        let note_at = async |id| {
            let (post, picture) = store::read_picture(&cluster, id, "p").await.unwrap()?;
            assert!(picture == *if post.note == "sea" { &sea } else { &city }, "mixed post");
            Some(post.note)
        };
        assert_eq!(note_at(ids[0]).await.as_deref(), Some("sea"));
        assert_eq!(note_at(ids[1]).await.as_deref(), Some("city"));

        cluster.heal().await.unwrap();
        let (winner, started) = (if first > second { "sea" } else { "city" }, Instant::now());
        for id in ids {
            while note_at(id).await.as_deref() != Some(winner) {
                assert!(started.elapsed() < DEADLINE, "no convergence");
                task::sleep(Duration::from_millis(20)).await;
            }
        }
        cluster.close().await;
    });
}

#[test]
fn the_largest_post_fits_strong_mode() {
    block_on(async {
        let mut options = LocalOptions::default();
        options.names.truncate(1);
        options.consistency = Mode::Strong;
        let cluster = Cluster::start_local(options).await.unwrap();
        let id = cluster.peers()[0].id;
        let (note, picture) = ("👩🏽‍❤️‍💋‍👨🏿".repeat(144), enlarged(picture::BYTES_MAX, 1));
        store::post(&cluster, id, "p", &note, &picture).await.unwrap();
        assert_eq!(store::read(&cluster, id, "p").await.unwrap().post.unwrap().note, note);
        assert!(store::read_picture(&cluster, id, "p").await.unwrap().unwrap().1 == picture);
        cluster.close().await;
    });
}

#[test]
fn profiles_do_not_share_keys_and_a_comment_has_its_stamp() {
    block_on(async {
        let (cluster, ids) = start().await;
        let names = ["a", "A", "a:comment", "comment:a", "facetwit:post:a", "*", "\"}"];
        for name in names {
            store::post(&cluster, ids[0], name, name, SEA).await.unwrap();
            let stamp = store::comment(&cluster, ids[0], name, name, name).await.unwrap();
            let comment = store::read(&cluster, ids[0], name).await.unwrap().comment.unwrap();
            assert_eq!(
                store::held_comments(&cluster, name)
                    .await
                    .get(&comment.id)
                    .map(|it| it.version.stamp),
                Some(stamp)
            );
        }
        for name in names {
            let profile = store::read(&cluster, ids[0], name).await.unwrap();
            assert_eq!(profile.post.unwrap().note, name);
            assert_eq!(profile.comment.unwrap().text, name);
        }
        cluster.close().await;
    });
}

fn request(address: SocketAddr, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("the listener is open");
    stream.set_read_timeout(Some(DEADLINE)).expect("a valid timeout");
    let length = body.len();
    let request = format!("{head}\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response in UTF-8");
    response
}

#[test]
fn the_listener_checks_host_header_and_commands() {
    let (cluster, ids) = block_on(start());
    let listener = block_on(async_std::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let facetwit = block_on(app::App::start(cluster.clone(), serde_json::json!({})));
    let respond = move |_, request| app::routes::respond(facetwit.clone(), request);
    let server = task::spawn(app::listener::accept(listener, 8, respond));

    let post = "POST /command HTTP/1.1\r\nHost: localhost\r\nX-FaceTwit: 1";
    let comment = |text: &str| {
        let peer = ids[0].to_string();
        serde_json::json!({ "do": "comment", "peer": peer, "profile": "p", "author": "a", "text": text })
            .to_string()
    };
    for (head, body, status) in [
        ("GET / HTTP/1.1\r\nHost: 127.0.0.1:1", "", 200),
        ("GET / HTTP/1.1\r\nHost: [::1]:1", "", 200),
        ("GET / HTTP/1.1\r\nHost: localhost.example", "", 403),
        ("GET / HTTP/1.0", "", 403),
        ("GET /../Cargo.toml HTTP/1.1\r\nHost: localhost", "", 404),
        ("GET /events/ff HTTP/1.1\r\nHost: localhost", "", 400),
        (post, &comment("accepted"), 200),
        ("POST /command HTTP/1.1\r\nHost: localhost", &comment("no header"), 403),
        (post, &comment(&"x".repeat(145)), 400),
        (post, "{", 400),
        (post, r#"{"do":"stop","peer":"nobody"}"#, 400),
        (post, &"x".repeat(picture::BYTES_MAX + (64 << 10) + 1), 413),
    ] {
        let response = request(address, head, body);
        assert_eq!(
            response.split(' ').nth(1),
            Some(status.to_string().as_str()),
            "{head}: {response}"
        );
        assert!(response.contains("content-security-policy: default-src 'none'"), "{head}");
    }
    block_on(async {
        let profile = store::read(&cluster, ids[0], "p").await.unwrap();
        assert_eq!(profile.comment.unwrap().text, "accepted");
        server.cancel().await;
        cluster.close().await;
    });
}
