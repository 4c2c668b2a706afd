//! Tests invitations on loopback: admission, the limits that end an invitation, and resistance to eavesdropping.

use std::io::{Read, Write};

use super::*;

const PAYLOAD: &[u8] = b"the cluster's secret";

fn code() -> Code {
    Code::with_check_digits(1_234_567_890)
}

/// Returns a wrong code with the same public part (the first 4 digits) as `code()`.
fn guess(number: u64) -> Code {
    Code::with_check_digits(1_234_000_000 + number)
}

type ServeOutcome = (InvitationEnd, Vec<Option<String>>);

/// Opens an invitation. Returns its address, and a task that yields why it ended and the guest name of each attempt.
fn invite(code: Code, guests_max: usize) -> (SocketAddr, task::JoinHandle<ServeOutcome>) {
    let opening = Invitation::open(([127, 0, 0, 1], 0).into(), code, Duration::from_secs(600));
    let invitation = task::block_on(opening).unwrap();
    let address = invitation.listener.local_addr().unwrap();
    let serving = task::spawn(async move {
        let mut names = Vec::new();
        (invitation.serve(PAYLOAD, guests_max, |(name, _)| names.push(name)).await, names)
    });
    (address, serving)
}

fn join(code: Code, addresses: &[SocketAddr]) -> Result<Vec<u8>, RedeemError> {
    task::block_on(redeem(code, "bob", addresses)).map(|(_, payload)| payload)
}

/// Joins with all `codes` concurrently, and returns each guest's result.
fn join_concurrently(
    codes: impl Iterator<Item = Code>,
    address: SocketAddr,
) -> Vec<Result<Vec<u8>, RedeemError>> {
    let guests: Vec<_> =
        codes.map(|code| std::thread::spawn(move || join(code, &[address]))).collect();
    guests.into_iter().map(|guest| guest.join().unwrap()).collect()
}

#[test]
fn concurrent_guests_are_admitted_only_up_to_the_limit() {
    let (address, serving) = invite(code(), 2);
    let results = join_concurrently(std::iter::repeat_n(code(), 6), address);
    assert_eq!(results.iter().filter(|it| it.as_deref() == Ok(PAYLOAD)).count(), 2, "{results:?}");
    assert_eq!(task::block_on(serving), (InvitationEnd::UsedUp, vec![Some("bob".to_owned()); 2]));
}

#[test]
fn concurrent_guesses_count_against_the_guess_limit() {
    let (address, serving) = invite(code(), 1);
    let results = join_concurrently((0..8).map(guess), address);
    assert_eq!(
        results.iter().filter(|it| **it == Err(RedeemError::WrongCode)).count(),
        GUESSES_MAX
    );
    assert_eq!(task::block_on(serving), (InvitationEnd::TooManyGuesses, vec![None; GUESSES_MAX]));
}

#[test]
fn other_invitations_and_noise_cost_no_guess() {
    let (other_code, (address, serving)) = (Code::with_check_digits(7), invite(code(), 1));
    let (other, other_serving) = invite(other_code, 1);
    let _silent = std::net::TcpStream::connect(address).unwrap();
    for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\0\0", b"\xff"] {
        std::net::TcpStream::connect(address).unwrap().write_all(noise).unwrap();
    }
    assert_eq!(
        join(other_code, &[address]),
        Err(RedeemError::NoInviter(InviterFailures([(address, InviterFailure::OtherCode)].into())))
    );
    // This is the only wrong guess. It counts once although the address is listed twice, and not at all at the other
    // invitation.
    assert_eq!(join(guess(1), &[address, other, address]), Err(RedeemError::WrongCode));
    assert_eq!(join(code(), &[other, address]).as_deref(), Ok(PAYLOAD));
    assert_eq!(join(other_code, &[other]).as_deref(), Ok(PAYLOAD));
    let (_, names) = task::block_on(serving);
    assert_eq!(names, [None, Some("bob".to_owned())]);
    let (_, other_names) = task::block_on(other_serving);
    assert_eq!(other_names.len(), 1);
}

#[test]
fn a_recording_shows_no_secret_and_cannot_be_replayed() {
    let (address, serving) = invite(code(), 2);
    let proxy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_address = proxy.local_addr().unwrap();
    let guest = std::thread::spawn(move || join(code(), &[proxy_address]));
    let mut ends = [proxy.accept().unwrap().0, std::net::TcpStream::connect(address).unwrap()];
    // Pass on and record the four messages. End 0 leads to the guest, and end 1 to the inviter.
    let recorded = [0, 1, 0, 1].map(|from| {
        let mut bytes = vec![0; 2];
        ends[from].read_exact(&mut bytes).unwrap();
        let length = u16::from_be_bytes([bytes[0], bytes[1]]);
        (&ends[from]).take(length.into()).read_to_end(&mut bytes).unwrap();
        ends[1 - from].write_all(&bytes).unwrap();
        bytes
    });
    assert_eq!(guest.join().unwrap().as_deref(), Ok(PAYLOAD));
    // "5678" is a part of the code's secret digits.
    for secret in [PAYLOAD, b"5678"] {
        assert_eq!(memchr::memmem::find(&recorded.concat(), secret), None);
    }
    // Replay the guest's two messages. That counts as a wrong guess, and the real code still works.
    let mut replay = std::net::TcpStream::connect(address).unwrap();
    replay.write_all(&[&recorded[0][..], &recorded[2]].concat()).unwrap();
    replay.read_to_end(&mut Vec::new()).unwrap();
    assert!(join(code(), &[address]).is_ok());
    let (_, names) = task::block_on(serving);
    assert_eq!(names.iter().map(Option::is_some).collect::<Vec<_>>(), [true, false, true]);
}
