//! Hands a cluster's secret to a machine that knows a short [`Code`].
//!
//! The *inviter* has the secret, and the *guest* wants to join. The inviter listens on TCP, at the address where its
//! member listens on UDP, so that mDNS and `--peer` lead to both. The two run the SPAKE2 key exchange, which gives them
//! the same key only if they have the same code. The code's first digits, its *public part*, only tell invitations
//! apart.
//!
//! | | From | Message |
//! |---|---|---|
//! | 1 | Guest | [`MAGIC`], the code's public part, its SPAKE2 message |
//! | 2 | Inviter | A random id and its SPAKE2 message; an empty message if the public part does not match |
//! | 3 | Guest | The *proof* that it knows the code: its name, encrypted with the SPAKE2 key |
//! | 4 | Inviter | The encrypted payload (the secret and cluster settings); an empty message if 3 fails to decrypt |
//!
//! An eavesdropper cannot test guesses of the code. An active attacker gets one guess per connection: the inviter
//! verifies message 3 of one guest at a time and counts the failures, and a guest sends that message to a few inviters
//! at most.
//!
//! Source: Abdalla and Pointcheval, "Simple Password-Based Encrypted Key Exchange Protocols" (2005).

mod code;
mod failure;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_lock::Semaphore;
use async_std::channel::{self, Sender};
use async_std::io::timeout;
use async_std::net::{TcpListener, TcpStream};
use futures_lite::{AsyncReadExt, AsyncWriteExt, future};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use spake2::{Ed25519Group, Identity, Password, Spake2};

pub(crate) use code::Code;
pub(crate) use failure::{InviterFailure, InviterFailures};

use super::socket::pause;
use crate::system::Deadline;
use crate::task;

/// Names the protocol and its version.
const MAGIC: &[u8] = b"quorumor join 1";

/// The number of wrong guesses that ends an invitation. That many guesses succeed with a chance of 1 in 200,000.
pub(crate) const GUESSES_MAX: usize = 5;

/// How many inviters a guest proves its code to. Two invitations on a LAN rarely share their public part.
const INVITERS_MAX: usize = 2;

/// The maximum number of concurrent connections to an inviter: enough for a whole class to join at once.
const CONNECTIONS_MAX: usize = 64;

/// The maximum message size. The payload is a few hundred bytes.
const MESSAGE_BYTES_MAX: usize = 4096;

/// How long a guest waits for a connection, and then for message 2.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for the messages on one connection. It exceeds twice `CONNECT_TIMEOUT`, because a guest sends its proof
/// only after all of its addresses have answered or failed, and the inviter must wait that long.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause after a failed `accept`, such as with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The sender of an encrypted message. Each side encrypts only one message per key, so the side serves as the nonce.
#[derive(Clone, Copy)]
enum Side {
    Guest,
    Inviter,
}

/// A connection whose ends have the same key if they have the same code.
struct KeyedConnection {
    stream: TcpStream,
    address: SocketAddr,
    key: LessSafeKey,
}

/// A listener for guests. Dropping it ends the invitation.
pub(crate) struct Invitation {
    listener: TcpListener,
    code: Code,
    deadline: Deadline,
}

/// Why an invitation has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InvitationEnd {
    /// As many guests were admitted as the invitation allows.
    UsedUp,
    /// [`GUESSES_MAX`] codes were wrong.
    TooManyGuesses,
    Expired,
}

/// A join attempt whose proof was checked: the guest's name (`None` if its code was wrong) and its address.
pub(crate) type JoinAttempt = (Option<String>, SocketAddr);

/// Why a guest failed to redeem its code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RedeemError {
    /// No inviter accepted or rejected the code. Usually no address has an invitation with the code's public part.
    NoInviter(InviterFailures),
    WrongCode,
}

impl Invitation {
    pub(crate) async fn open(
        address: SocketAddr,
        code: Code,
        lifetime: Duration,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self { listener, code, deadline: Deadline::after(lifetime) })
    }

    /// Sends `payload` to each guest with the right code, until `guests_max` guests are admitted or the invitation ends
    /// otherwise. Calls `report` for each proof that it checks.
    pub(crate) async fn serve(
        self,
        payload: &[u8],
        guests_max: usize,
        mut report: impl FnMut(JoinAttempt),
    ) -> InvitationEnd {
        let (sender, proofs) = channel::bounded::<(KeyedConnection, Vec<u8>)>(CONNECTIONS_MAX);
        let verify = async {
            let (mut admitted_count, mut wrong_guesses) = (0, 0);
            while admitted_count < guests_max
                && wrong_guesses < GUESSES_MAX
                && let Ok((mut connection, proof)) = proofs.recv().await
            {
                if self.deadline.has_passed() {
                    return InvitationEnd::Expired;
                }
                let name = connection.decrypt(Side::Guest, proof);
                let reply = if name.is_some() {
                    admitted_count += 1;
                    connection.encrypt(Side::Inviter, payload)
                } else {
                    wrong_guesses += 1;
                    Vec::new()
                };
                // The attempt counts even if sending fails, because the guest may have read the reply.
                let _ = timeout(EXCHANGE_TIMEOUT, send(&mut connection.stream, &reply)).await;
                report((
                    name.map(|name| String::from_utf8_lossy(&name).into_owned()),
                    connection.address,
                ));
            }
            if admitted_count == guests_max {
                InvitationEnd::UsedUp
            } else {
                InvitationEnd::TooManyGuesses
            }
        };
        let expiry = async {
            future::or(self.deadline.wait(), self.accept_guests(sender.clone())).await;
            InvitationEnd::Expired
        };
        future::or(verify, expiry).await
    }

    /// Accepts guests, and forwards each one's connection and proof to `proofs`. Never completes.
    async fn accept_guests(&self, proofs: Sender<(KeyedConnection, Vec<u8>)>) {
        let (inviter_id, permits) = (fastrand::u64(..), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        loop {
            let permit = permits.acquire_arc().await;
            let Ok((stream, address)) = self.listener.accept().await else {
                pause(ACCEPT_PAUSE).await;
                continue;
            };
            let (code, proofs) = (self.code, proofs.clone());
            task::spawn(async move {
                if let Ok(proof) =
                    timeout(EXCHANGE_TIMEOUT, answer_guest(stream, address, code, inviter_id)).await
                {
                    // Sending fails if the invitation has ended. The guest's connection is then closed.
                    let _ = proofs.send(proof).await;
                }
                drop(permit);
            });
        }
    }
}

/// Finds the inviter among `addresses` and proves the code to it. Returns its address and the payload.
pub(crate) async fn redeem(
    code: Code,
    name: &str,
    addresses: &[SocketAddr],
) -> Result<(SocketAddr, Vec<u8>), RedeemError> {
    let spawn = |address: &SocketAddr| (*address, task::spawn(exchange_keys(*address, code)));
    // Connections are stored by the inviter's id, so that an inviter with several addresses gets only one proof.
    let (mut inviters, mut failures) = (BTreeMap::new(), InviterFailures::default());
    for (address, key_exchange) in addresses.iter().map(spawn).collect::<Vec<_>>() {
        match key_exchange.await {
            Ok((inviter_id, connection)) => _ = inviters.entry(inviter_id).or_insert(connection),
            Err(failure) => _ = failures.0.insert(address, failure),
        }
    }
    let mut is_code_wrong = false;
    for mut connection in inviters.into_values().take(INVITERS_MAX) {
        let proof = connection.encrypt(Side::Guest, name.as_bytes());
        let exchange = async {
            send(&mut connection.stream, &proof).await?;
            receive(&mut connection.stream).await
        };
        let reply = timeout(EXCHANGE_TIMEOUT, exchange).await;
        match reply.map(|reply| connection.decrypt(Side::Inviter, reply)) {
            Ok(Some(payload)) => return Ok((connection.address, payload)),
            Ok(None) => is_code_wrong = true,
            Err(_) => _ = failures.0.insert(connection.address, InviterFailure::Interrupted),
        }
    }
    Err(if is_code_wrong { RedeemError::WrongCode } else { RedeemError::NoInviter(failures) })
}

/// Returns the addresses of all nodes, of any cluster, that a node at `listen` would discover on the LAN.
pub(crate) async fn browse(mut listen: SocketAddr) -> Vec<SocketAddr> {
    // Discovery leaves out our own address, but the inviter may run on this machine, at our port. With port 0, no
    // address counts as our own.
    listen.set_port(0);
    super::discovery::browse(listen, &[]).await.into_keys().collect()
}

/// The guest's part of messages 1 and 2. Returns the inviter's id and the connection.
async fn exchange_keys(
    address: SocketAddr,
    code: Code,
) -> Result<([u8; 8], KeyedConnection), InviterFailure> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let mut stream =
        connected.map_err(|error| InviterFailure::from_connect_error(&error, address))?;
    let (spake2, our_message) = start_spake2(Side::Guest, code);
    let reply = timeout(CONNECT_TIMEOUT, async {
        send(&mut stream, &[MAGIC, &code.public_part(), &our_message].concat()).await?;
        receive(&mut stream).await
    });
    let to_failure = |error| InviterFailure::from_exchange_error(&error, address);
    let reply = reply.await.map_err(to_failure)?;
    if reply.is_empty() {
        return Err(InviterFailure::OtherCode);
    }
    let (inviter_id, their_message) =
        reply.split_first_chunk().ok_or(InviterFailure::OtherProgram)?;
    Ok((
        *inviter_id,
        KeyedConnection::new(stream, address, spake2, their_message).map_err(to_failure)?,
    ))
}

/// The inviter's part of messages 1 to 3. Returns the connection and the guest's unchecked proof.
async fn answer_guest(
    mut stream: TcpStream,
    address: SocketAddr,
    code: Code,
    inviter_id: u64,
) -> io::Result<(KeyedConnection, Vec<u8>)> {
    let request = receive(&mut stream).await?;
    let rest = request.strip_prefix(MAGIC).ok_or(ErrorKind::InvalidData)?;
    let Some(their_message) = rest.strip_prefix(&code.public_part()) else {
        send(&mut stream, &[]).await?;
        return Err(ErrorKind::InvalidData.into());
    };
    let (spake2, our_message) = start_spake2(Side::Inviter, code);
    let mut connection = KeyedConnection::new(stream, address, spake2, their_message)?;
    send(&mut connection.stream, &[&inviter_id.to_be_bytes()[..], &our_message].concat()).await?;
    let proof = receive(&mut connection.stream).await?;
    Ok((connection, proof))
}

/// Starts the key exchange with `code` as the password. Returns its state, and the message for the other side.
fn start_spake2(side: Side, code: Code) -> (Spake2<Ed25519Group>, Vec<u8>) {
    let (password, guest, inviter) =
        (Password::new(code.to_string()), Identity::new(b"guest"), Identity::new(MAGIC));
    match side {
        Side::Guest => Spake2::start_a(&password, &guest, &inviter),
        Side::Inviter => Spake2::start_b(&password, &guest, &inviter),
    }
}

impl KeyedConnection {
    /// Finishes the key exchange. Fails only if the other side's message is malformed; a wrong code just gives another
    /// key.
    fn new(
        stream: TcpStream,
        address: SocketAddr,
        spake2: Spake2<Ed25519Group>,
        their_message: &[u8],
    ) -> io::Result<Self> {
        let key = spake2
            .finish(their_message)
            .ok()
            .and_then(|key| UnboundKey::new(&CHACHA20_POLY1305, &key).ok());
        Ok(Self { stream, address, key: LessSafeKey::new(key.ok_or(ErrorKind::InvalidData)?) })
    }

    fn encrypt(&self, from: Side, message: &[u8]) -> Vec<u8> {
        let mut bytes = message.to_vec();
        self.key
            .seal_in_place_append_tag(from.nonce(), Aad::empty(), &mut bytes)
            .expect("it is short");
        bytes
    }

    /// Returns `None` if the message was not encrypted with this connection's key.
    fn decrypt(&self, from: Side, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        self.key.open_in_place(from.nonce(), Aad::empty(), &mut bytes).ok().map(|it| it.to_vec())
    }
}

impl Side {
    fn nonce(self) -> Nonce {
        Nonce::assume_unique_for_key([self as u8; 12])
    }
}

/// Writes a message with a length prefix of 2 bytes.
async fn send(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| ErrorKind::InvalidInput)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut prefix = [0; 2];
    stream.read_exact(&mut prefix).await?;
    let length = usize::from(u16::from_be_bytes(prefix));
    if length > MESSAGE_BYTES_MAX {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await.map(|()| message)
}
