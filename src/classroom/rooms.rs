//! Opens, finds, resets and closes the rooms of a class. A *room* is one student group's FaceTwit cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::room::{Label, Room};
use crate::lock::Mutex;
use crate::task;

/// The characters of a code, without those that are easily confused. A code of 8 characters has 40 bits.
const ALPHABET: &[u8; 32] = b"23456789ABCDEFGHJKLMNPQRSTUVWXYZ";
const CODE_LENGTH: usize = 8;

/// How many rooms there may be, and how long one stays open without a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) rooms: usize,
    pub(crate) idle: Duration,
}

/// Why a room was not opened or reset. Each text is meant for the user.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoomError {
    #[error("All {0} rooms are in use. Join one with its code, or ask the teacher to close one.")]
    Full(usize),
    #[error("This room is closed.")]
    Closed,
    #[error("Cannot start the room: {0}.")]
    Start(#[from] crate::server::StartError),
}

#[derive(Debug)]
pub(super) struct Rooms {
    pub(super) limits: Limits,
    open: Mutex<Vec<Arc<Room>>>,
    /// Held while a room starts, so that concurrent requests cannot exceed the limit.
    starting: async_std::sync::Mutex<()>,
}

impl Rooms {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, open: Mutex::default(), starting: async_std::sync::Mutex::default() }
    }

    /// Opens a room with the lowest free number, and returns its code.
    pub(super) async fn open(&self, name: String) -> Result<String, RoomError> {
        let _starting = self.starting.lock().await;
        let rooms = self.all();
        let is_free = |number: &usize| rooms.iter().all(|room| room.label.number != *number);
        let number =
            (1..=self.limits.rooms).find(is_free).ok_or(RoomError::Full(self.limits.rooms))?;
        let code = random_code(CODE_LENGTH).map_err(crate::server::StartError::Random)?;
        let room =
            Room::start(Label { number, code: code.clone(), name }, self.limits.idle).await?;
        self.open.lock().push(Arc::new(room));
        Ok(code)
    }

    /// Replaces a room's cluster with a new one. Open pages reconnect automatically.
    pub(super) async fn reset(&self, code: &str) -> Result<(), RoomError> {
        let _starting = self.starting.lock().await;
        let label = self.find(code).ok_or(RoomError::Closed)?.label.clone();
        let mut room = Arc::new(Room::start(label, self.limits.idle).await?);
        if let Some(entry) = self.open.lock().iter_mut().find(|it| it.label.code == code) {
            std::mem::swap(entry, &mut room);
        }
        // `room` is the old room after the swap, or the unused new one if the code was closed meanwhile.
        task::spawn(async move { room.close().await });
        Ok(())
    }

    pub(super) async fn close_if(&self, predicate: impl Fn(&Room) -> bool) {
        let closing: Vec<_> = self.open.lock().extract_if(.., |room| predicate(room)).collect();
        join_all(closing.iter().map(|room| room.close())).await;
    }

    /// Finds a room by its code. An expired room is not returned, even if it has not been closed yet.
    pub(super) fn find(&self, code: &str) -> Option<Arc<Room>> {
        self.open.lock().iter().find(|room| room.label.code == code && !room.has_expired()).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Room>> {
        self.open.lock().clone()
    }
}

/// Generates a code that is easy to read out and hard to guess.
pub(super) fn random_code(length: usize) -> Result<String, getrandom::Error> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes)?;
    Ok(bytes.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])).collect())
}
