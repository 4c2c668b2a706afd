//! A UDP proxy on loopback that gives a node another address, over a path that the test controls.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// The delay of the packet with this number, counted per direction. `None` drops it.
type Fate = fn(u64) -> Option<Duration>;

/// Another address of a node, for one client. It ends when it is dropped.
pub(super) struct Detour {
    pub(super) address: SocketAddr,
    fate: Arc<Mutex<Fate>>,
}

impl Detour {
    pub(super) fn to(target: SocketAddr, fate: Fate) -> Self {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").expect("a port"));
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
        let address = socket.local_addr().expect("an address");
        let detour = Self { address, fate: Arc::new(Mutex::new(fate)) };
        let (fate, out) = (Arc::downgrade(&detour.fate), socket.clone());
        let (sender, line) = mpsc::channel();
        thread::spawn(move || {
            let (mut client, mut buffer, mut counts) = (target, [0; 8192], [0; 2]);
            while let Some(fate) = fate.upgrade() {
                let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
                client = if from == target { client } else { from };
                let to = if from == target { client } else { target };
                let count = &mut counts[usize::from(from == target)];
                *count += 1;
                if let Some(delay) = fate.lock().expect("no panic")(*count) {
                    let key = (Instant::now() + delay, to, *count);
                    sender.send((key, buffer[..length].to_vec())).expect("a receiver");
                }
            }
        });
        thread::spawn(move || {
            let mut held = BTreeMap::<(Instant, SocketAddr, u64), Vec<u8>>::new();
            loop {
                while let Some(due) = held.first_entry().filter(|it| it.key().0 <= Instant::now()) {
                    out.send_to(due.get(), due.key().1).ok();
                    due.remove();
                }
                let wait = held.keys().next().map(|it| it.0.duration_since(Instant::now()));
                match line.recv_timeout(wait.unwrap_or(Duration::MAX)) {
                    Ok((key, packet)) => drop(held.insert(key, packet)),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        });
        detour
    }

    pub(super) fn set(&self, fate: Fate) {
        *self.fate.lock().expect("no panic") = fate;
    }
}
