//! Tests the request decoder with arbitrarily split and malformed input.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

type Request = Vec<Vec<u8>>;

/// Feeds `bytes` in chunks of the given lengths (cycled). Returns the decoded requests, the error if any, and the
/// decoder.
fn decode(
    bytes: &[u8],
    chunk_sizes: &[usize],
    trust: Trust,
) -> (Vec<Request>, Option<ProtocolError>, Requests) {
    let pool = Buffers::new();
    let mut requests = Requests::new(BULK_BYTES_MAX);
    let mut decoded = Vec::new();
    let mut rest = bytes;
    let mut chunk_sizes = chunk_sizes.iter().cycle();
    while !rest.is_empty() {
        let wanted = chunk_sizes.next().copied().unwrap_or(usize::MAX).max(1);
        // As a connection does: get the free part of the buffer, read into it, and report how much was read.
        let space = requests.space(&pool).unwrap();
        let count = wanted.min(rest.len()).min(space.len());
        assert!(count > 0, "there is always room for the next read");
        space[..count].copy_from_slice(&rest[..count]);
        requests.filled(count);
        rest = &rest[count..];
        loop {
            match requests.next(trust) {
                Ok(Some(arguments)) => decoded.push(arguments.iter().map(<[u8]>::to_vec).collect()),
                Ok(None) => break,
                Err(error) => return (decoded, Some(error), requests),
            }
        }
        // `rest` returns the buffer to the pool while the connection waits for more input.
        requests.rest(&pool);
    }
    (decoded, None, requests)
}

fn decode_whole(bytes: &[u8]) -> (Vec<Request>, Option<ProtocolError>) {
    let (decoded, error, _) = decode(bytes, &[], Trust::Authenticated);
    (decoded, error)
}

/// The first request in `bytes`.
pub(crate) fn first_request(bytes: &[u8]) -> OwnedArguments {
    decode_whole(bytes).0[0].iter().map(Vec::as_slice).collect()
}

fn error_of(bytes: &[u8]) -> Option<ProtocolError> {
    decode_whole(bytes).1
}

fn encode(request: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", request.len()).into_bytes();
    for argument in request {
        bytes.extend(format!("${}\r\n", argument.len()).bytes());
        bytes.extend(argument);
        bytes.extend(b"\r\n");
    }
    bytes
}

/// Generates a mix of valid and invalid protocol fragments, to reach the decoder's edge cases.
fn protocol_fragments() -> impl Strategy<Value = Vec<u8>> {
    let fragment = prop_oneof![
        vec(any::<u8>(), 0..12),
        vec(vec(any::<u8>(), 0..6), 1..5).prop_map(|request| encode(&request)),
        (-3_i64..20).prop_map(|count| format!("*{count}\r\n").into_bytes()),
        (-3_i64..20).prop_map(|length| format!("${length}\r\n").into_bytes()),
        prop_oneof![
            Just("*4294967295\r\n"),
            Just("$4294967295\r\n"),
            Just("PING\r\n"),
            Just("set \"a\\x41\" 'b'\n"),
            Just("\"unbalanced\r\n"),
            Just("\r\n"),
            Just("\r"),
            Just("*"),
            Just("$"),
            Just("*1\r\n*1\r\n"),
            Just("*00\r\n"),
        ]
        .prop_map(|text| text.as_bytes().to_vec()),
    ];
    vec(fragment, 0..12).prop_map(|fragments| fragments.concat())
}

proptest! {
    /// Arbitrary arguments are decoded as they were sent, however the input is split.
    #[test]
    fn requests_round_trip(
        requests in vec(vec(vec(any::<u8>(), 0..40), 1..6), 0..8),
        chunk_sizes in vec(1_usize..20, 1..6),
    ) {
        let bytes: Vec<u8> = requests.iter().flat_map(|request| encode(request)).collect();
        let (decoded, error, decoder) = decode(&bytes, &chunk_sizes, Trust::Authenticated);
        prop_assert_eq!(decoded, requests);
        prop_assert_eq!(error, None);
        prop_assert_eq!(decoder.outstanding(), 0);
    }

    /// Look-ahead returns the keys of the complete requests and consumes nothing.
    #[test]
    fn lookahead_previews_the_next_requests(
        sent in vec(vec(vec(any::<u8>(), 0..40), 2..6), 1..8),
        trailing_bytes in protocol_fragments(),
    ) {
        let bytes: Vec<u8> = sent.iter().flat_map(|request| encode(request)).chain(trailing_bytes).collect();
        let mut requests = Requests::new(BULK_BYTES_MAX);
        requests.space(&Buffers::new()).unwrap()[..bytes.len()].copy_from_slice(&bytes);
        requests.filled(bytes.len());
        for done in 0..sent.len() {
            let previewed: Vec<_> = requests.peek_upcoming().map(|hint| (hint.key, hint.last_argument)).collect();
            let expected = sent[done..].iter().map(|request| (&request[1][..], &request[request.len() - 1][..]));
            prop_assert!(previewed.starts_with(&expected.collect::<Vec<_>>()));
            prop_assert_eq!(requests.next(Trust::Authenticated).unwrap().unwrap().at(1), &sent[done][1]);
        }
    }

    /// How the input is split changes neither the requests nor the error.
    #[test]
    fn chunking_does_not_affect_decoding(
        bytes in protocol_fragments(),
        chunk_sizes in vec(1_usize..9, 1..6),
        is_unauthenticated in any::<bool>(),
    ) {
        // A `Stranger` has not authenticated, and has lower limits.
        let trust = if is_unauthenticated { Trust::Stranger } else { Trust::Authenticated };
        let (decoded, error, _) = decode(&bytes, &[], trust);
        let (decoded_chunked, error_chunked, _) = decode(&bytes, &chunk_sizes, trust);
        prop_assert_eq!(decoded, decoded_chunked);
        prop_assert_eq!(error, error_chunked);
    }

    /// Arbitrary input never panics, and memory is proportional to the bytes received.
    #[test]
    fn arbitrary_input_uses_bounded_memory(
        bytes in prop_oneof![protocol_fragments(), vec(any::<u8>(), 0..300)],
        chunk_sizes in vec(1_usize..50, 1..6),
    ) {
        let (_, _, requests) = decode(&bytes, &chunk_sizes, Trust::Authenticated);
        // Allow one standard buffer, a span per input byte with room for its vector to double, and a little slack.
        prop_assert!(requests.memory_bytes() <= BUFFER_BYTES + 16 * bytes.len() + 256);
    }

    /// An integer is accepted only in the form in which Rust prints it.
    #[test]
    fn only_canonical_integers_are_accepted(number in any::<i64>(), text in "[-+0-9 ]{0,21}") {
        prop_assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        let expected = text.parse::<i64>().ok().filter(|number| number.to_string() == text);
        prop_assert_eq!(integer(text.as_bytes()), expected);
    }
}

/// Each malformed request gets Redis 7's error text for that kind of mistake. The limits on counts and lengths are
/// lower than in Redis, and Redis does not check the CRLF after a bulk string.
#[test]
fn error_texts_match_redis() {
    let error_text = |bytes: &[u8]| error_of(bytes).map(|error| error.to_string());
    for (bytes, text) in [
        (&b"*4294967295\r\n"[..], "Protocol error: invalid multibulk length"),
        (b"*1048577\r\n", "Protocol error: invalid multibulk length"),
        (b"*99999999999999999999\r\n", "Protocol error: invalid multibulk length"),
        (b"*01\r\n", "Protocol error: invalid multibulk length"),
        (b"*+1\r\n", "Protocol error: invalid multibulk length"),
        (b"* 1\r\n", "Protocol error: invalid multibulk length"),
        (b"*\r\n", "Protocol error: invalid multibulk length"),
        (b"*1\rx", "Protocol error: invalid multibulk length"),
        (b"*1\r\n$4294967295\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$67108865\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$-1\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$01\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n$\r\n", "Protocol error: invalid bulk length"),
        (b"*1\r\n*1\r\n", "Protocol error: expected '$', got '*'"),
        (b"*1\r\n\r\n$4\r\n", "Protocol error: expected '$', got ' '"),
        (b"*1\r\n\xff\r\n", "Protocol error: expected '$', got '\\xff'"),
        (b"*1\r\n$1\r\nabc", "Protocol error: expected CRLF after a bulk string"),
        (b"get \"a\r\n", "Protocol error: unbalanced quotes in request"),
        (b"get \"a\"b\r\n", "Protocol error: unbalanced quotes in request"),
        (b"get 'a\r\n", "Protocol error: unbalanced quotes in request"),
    ] {
        assert_eq!(
            error_text(bytes).as_deref(),
            Some(text),
            "{:?}",
            bytes.escape_ascii().to_string()
        );
    }
}

/// An unauthenticated client is limited to small requests, as in Redis.
#[test]
fn unauthenticated_clients_have_lower_limits() {
    let error = |bytes: &[u8]| decode(bytes, &[], Trust::Stranger).1;
    assert_eq!(error(b"*11\r\n"), Some(ProtocolError::CountUnauthenticated));
    assert_eq!(error(b"*10\r\n"), None);
    assert_eq!(error(b"*1\r\n$16385\r\n"), Some(ProtocolError::LengthUnauthenticated));
    assert_eq!(error(b"*1\r\n$16384\r\n"), None);
    assert_eq!(error_of(b"*11\r\n"), None);
    assert_eq!(error_of(b"*1\r\n$16385\r\n"), None);
}

/// Every kind of unterminated line is refused at 64 KiB, however slowly it arrives.
#[test]
fn endless_lines_are_refused() {
    for (head, expected) in [
        (&b"x"[..], ProtocolError::InlineTooBig),
        (b"*1", ProtocolError::CountTooBig),
        (b"*1\r\n$1", ProtocolError::LengthTooBig),
    ] {
        for chunk_size in [1000, usize::MAX] {
            let mut bytes = head.to_vec();
            bytes.resize(head.len() + LINE_BYTES_MAX + 1, b'1');
            let (decoded, error, requests) = decode(&bytes, &[chunk_size], Trust::Authenticated);
            assert_eq!((decoded, error), (vec![], Some(expected)));
            assert!(requests.memory_bytes() <= 4 * BUFFER_BYTES);
        }
    }
    let mut longest = vec![b'x'; LINE_BYTES_MAX];
    longest.extend(b"\n");
    assert_eq!(decode_whole(&longest), (vec![vec![vec![b'x'; LINE_BYTES_MAX]]], None));
}

/// 100,000 nested arrays fail at the second array, without recursion.
#[test]
fn nesting_is_an_error_at_once() {
    let bytes = b"*1\r\n".repeat(100_000);
    assert_eq!(decode_whole(&bytes), (vec![], Some(ProtocolError::ExpectedBulk(b'*'))));
}

/// A declared length allocates nothing; only received bytes take memory.
#[test]
fn declared_lengths_allocate_nothing() {
    let bytes = b"*1048576\r\n$67108864\r\nabc";
    let (decoded, error, requests) = decode(bytes, &[], Trust::Authenticated);
    assert_eq!((decoded, error), (vec![], None));
    assert_eq!(requests.outstanding(), bytes.len());
    assert!(requests.memory_bytes() < 256, "the partial request has a buffer of its own size");
}

/// Arguments that are valid individually but exceed the request limit together are refused at the length line, before
/// their bytes arrive.
#[test]
fn the_total_size_of_a_request_is_limited() {
    let pool = Buffers::new();
    let mut requests = Requests::new(1 << 20);
    requests.request_bytes_max = 3 << 20;
    let mut bytes = b"*4\r\n".to_vec();
    for _ in 0..2 {
        bytes.extend(b"$1048576\r\n");
        bytes.resize(bytes.len() + (1 << 20), b'v');
        bytes.extend(b"\r\n");
    }
    bytes.extend(b"$1048576\r\n");
    let mut rest = &bytes[..];
    let error = loop {
        let space = requests.space(&pool).unwrap();
        let count = space.len().min(rest.len());
        space[..count].copy_from_slice(&rest[..count]);
        requests.filled(count);
        rest = &rest[count..];
        match requests.next(Trust::Authenticated) {
            Ok(None) => assert!(!rest.is_empty(), "refused with the last length line"),
            other => break other.err(),
        }
    };
    assert_eq!(error, Some(ProtocolError::RequestTooBig));
    assert!(requests.memory_bytes() <= requests.request_bytes_max + REQUEST_BYTES_SLACK + 256);
}

/// When all clients together hold too much memory, a request that needs a larger buffer is refused.
#[test]
fn all_connections_share_one_limit_on_buffer_growth() {
    let pool = Buffers::new();
    // Leave room for exactly one buffer to double once.
    assert!(pool.may_grow(crate::api::resp::buffers::GROWTH_BYTES_MAX - BUFFER_BYTES));
    let feed_until_error = |requests: &mut Requests| {
        let mut bytes = &b"*1\r\n$1000000\r\n"[..];
        loop {
            match requests.space(&pool) {
                Ok(space) => {
                    let count = space.len();
                    space[..bytes.len()].copy_from_slice(bytes);
                    space[bytes.len()..].fill(b'x');
                    requests.filled(count);
                    bytes = b"";
                }
                Err(error) => return error,
            }
            assert_eq!(requests.next(Trust::Authenticated), Ok(None));
        }
    };
    let (mut one, mut two) = (Requests::new(BULK_BYTES_MAX), Requests::new(BULK_BYTES_MAX));
    assert_eq!(feed_until_error(&mut one), ProtocolError::Crowded);
    assert_eq!(feed_until_error(&mut two), ProtocolError::Crowded);
    assert_eq!((one.buffer.len(), two.buffer.len()), (2 * BUFFER_BYTES, BUFFER_BYTES));
    one.release(&pool);
    two.release(&pool);
    let mut three = Requests::new(BULK_BYTES_MAX);
    assert_eq!(feed_until_error(&mut three), ProtocolError::Crowded);
    assert_eq!(three.buffer.len(), 2 * BUFFER_BYTES, "the first one's share is free again");
}

/// A 64 MiB value is decoded from chunks, and its buffer is released afterwards.
#[test]
fn the_longest_value_is_decoded_and_its_buffer_released() {
    let mut bytes = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$67108864\r\n".to_vec();
    bytes.resize(bytes.len() + BULK_BYTES_MAX, b'v');
    bytes.extend(b"\r\n*1\r\n$4\r\nPI");
    let (decoded, error, requests) = decode(&bytes, &[1_000_003], Trust::Authenticated);
    assert_eq!(error, None);
    assert_eq!(decoded.len(), 1);
    assert_eq!(decoded[0][2].len(), BULK_BYTES_MAX);
    assert!(requests.memory_bytes() < 256, "{}", requests.memory_bytes());
}

/// Any number of empty requests is ignored, as in Redis.
#[test]
fn empty_requests_are_skipped() {
    let mut bytes = b"*0\r\n*-1\r\n\r\n   \n".repeat(50_000);
    bytes.extend(b"PING\r\n");
    assert_eq!(decode_whole(&bytes), (vec![vec![b"PING".to_vec()]], None));
}

/// Inline requests support quotes and escapes, and end with LF or CRLF.
#[test]
fn inline_requests_support_quoting() {
    let arguments = |line: &[u8]| decode_whole(line).0.into_iter().flatten().collect::<Vec<_>>();
    assert_eq!(arguments(b"  SET k\tv \r\n"), [&b"SET"[..], b"k", b"v"]);
    assert_eq!(arguments(b"set \"a b\" 'c d'\n"), [&b"set"[..], b"a b", b"c d"]);
    assert_eq!(
        arguments(b"x \"\\x41\\xfF\\n\\r\\t\\b\\a\\q\\\"\"\n"),
        [&b"x"[..], b"A\xff\n\r\t\x08\x07q\""]
    );
    assert_eq!(arguments(b"x \"\\xzz\" 'it\\'s' ''\n"), [&b"x"[..], b"xzz", b"it's", b""]);
    assert_eq!(arguments(b"x fo\"o\"\n"), [&b"x"[..], b"foo"]);
    assert_eq!(arguments(b"\xff\xfe k\n"), [&b"\xff\xfe"[..], b"k"]);
}
