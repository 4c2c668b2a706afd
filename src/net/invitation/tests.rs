//! Tests invitations on loopback: admission, the limits that end an invitation, and resistance to eavesdropping.

use std::io::{Read, Write};

use super::*;

const TERMS: &[u8] = b"the cluster's secret";

fn code() -> Code {
    Code::checked(1_234_567_890)
}

/// Another code with the same public part.
fn guess(number: u64) -> Code {
    Code::checked(1_234_000_000 + number)
}

type Ending = (End, Vec<Option<String>>);

/// Opens an invitation. Returns its address, and a task that yields why it ended and the guest name of each attempt.
fn invite(code: Code, machines: usize) -> (SocketAddr, task::JoinHandle<Ending>) {
    let opening = Invitation::open(([127, 0, 0, 1], 0).into(), code, Duration::from_secs(600));
    let invitation = task::block_on(opening).unwrap();
    let address = invitation.listener.local_addr().unwrap();
    let serving = task::spawn(async move {
        let mut names = Vec::new();
        (invitation.serve(TERMS, machines, |(name, _)| names.push(name)).await, names)
    });
    (address, serving)
}

fn join(code: Code, addresses: &[SocketAddr]) -> Result<Vec<u8>, Refused> {
    task::block_on(redeem(code, "bob", addresses)).map(|(_, terms)| terms)
}

/// Joins with all `codes` concurrently, and returns each guest's result.
fn rush(codes: impl Iterator<Item = Code>, address: SocketAddr) -> Vec<Result<Vec<u8>, Refused>> {
    let guests: Vec<_> =
        codes.map(|code| std::thread::spawn(move || join(code, &[address]))).collect();
    guests.into_iter().map(|guest| guest.join().unwrap()).collect()
}

#[test]
fn a_rush_admits_only_the_stated_number() {
    let (address, serving) = invite(code(), 2);
    let told = rush(std::iter::repeat_n(code(), 6), address);
    assert_eq!(told.iter().filter(|it| it.as_deref() == Ok(TERMS)).count(), 2, "{told:?}");
    assert_eq!(task::block_on(serving), (End::UsedUp, vec![Some("bob".to_owned()); 2]));
}

#[test]
fn guesses_at_once_end_the_invitation_like_guesses_in_turn() {
    let (address, serving) = invite(code(), 1);
    let told = rush((0..8).map(guess), address);
    assert_eq!(told.iter().filter(|it| **it == Err(Refused::WrongCode)).count(), GUESSES_MAX);
    assert_eq!(task::block_on(serving), (End::Guessed, vec![None; GUESSES_MAX]));
}

#[test]
fn other_invitations_and_noise_cost_no_guess() {
    let (other_code, (address, serving)) = (Code::checked(7), invite(code(), 1));
    let (other, other_serving) = invite(other_code, 1);
    let _silent = std::net::TcpStream::connect(address).unwrap();
    for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\0\0", b"\xff"] {
        std::net::TcpStream::connect(address).unwrap().write_all(noise).unwrap();
    }
    assert_eq!(
        join(other_code, &[address]),
        Err(Refused::NoInviter(Misses([(address, Miss::OtherCode)].into())))
    );
    assert_eq!(join(guess(1), &[address, other, address]), Err(Refused::WrongCode));
    assert_eq!(join(code(), &[other, address]).as_deref(), Ok(TERMS));
    assert_eq!(join(other_code, &[other]).as_deref(), Ok(TERMS));
    assert_eq!(task::block_on(serving).1, [None, Some("bob".to_owned())]);
    assert_eq!(task::block_on(other_serving).1.len(), 1);
}

#[test]
fn a_recording_shows_no_secret_and_cannot_be_replayed() {
    let (address, serving) = invite(code(), 2);
    let relay = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let through = relay.local_addr().unwrap();
    let guest = std::thread::spawn(move || join(code(), &[through]));
    let mut ends = [relay.accept().unwrap().0, std::net::TcpStream::connect(address).unwrap()];
    let recorded = [0, 1, 0, 1].map(|from| {
        let mut bytes = vec![0; 2];
        ends[from].read_exact(&mut bytes).unwrap();
        let length = u16::from_be_bytes([bytes[0], bytes[1]]);
        (&ends[from]).take(length.into()).read_to_end(&mut bytes).unwrap();
        ends[1 - from].write_all(&bytes).unwrap();
        bytes
    });
    assert_eq!(guest.join().unwrap().as_deref(), Ok(TERMS));
    for secret in [TERMS, b"5678"] {
        assert_eq!(memchr::memmem::find(&recorded.concat(), secret), None);
    }
    let mut replay = std::net::TcpStream::connect(address).unwrap();
    replay.write_all(&[&recorded[0][..], &recorded[2]].concat()).unwrap();
    replay.read_to_end(&mut Vec::new()).unwrap();
    assert!(join(code(), &[address]).is_ok());
    assert_eq!(
        task::block_on(serving).1.iter().map(Option::is_some).collect::<Vec<_>>(),
        [true, false, true]
    );
}
