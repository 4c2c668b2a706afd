//! Dials peers that are given by host name. The name is looked up repeatedly, and its current addresses are kept as
//! *seeds*: addresses that are dialled for as long as they are configured.
//!
//! A failed lookup keeps the previous addresses, so a DNS outage cannot split a cluster.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use super::link_failure::LinkFailure;
use super::{Net, driver};
use crate::task;

/// The first pause between lookups while an address is unlinked. It doubles up to the maximum.
const UNLINKED_INTERVAL_FIRST: Duration = Duration::from_secs(1);
const UNLINKED_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The pause while all addresses are linked. Lookups continue because the name may gain an
/// address, or its old address may now belong to another member.
const LINKED_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of addresses used per name. One reachable member is enough to learn the others.
const ADDRESSES_MAX: usize = 64;

impl Net {
    /// Keeps the current addresses of `host` dialled until the node closes.
    pub(crate) fn dial_host(&self, host: &str, port: u16) {
        if let Ok(ip) = host.parse::<IpAddr>() {
            self.dial((ip, port).into());
        } else {
            task::spawn(self.non_owning().keep_resolved(host.to_owned(), port));
        }
    }

    /// Looks up the addresses of `host` that this node's socket can use; at least one.
    pub(crate) fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> impl Future<Output = io::Result<BTreeSet<SocketAddr>>> + use<> {
        let (host, local) = (host.to_owned(), self.local_address());
        task::spawn_blocking(move || lookup(&host, port, local))
    }

    /// Looks up `host` repeatedly and keeps its addresses as seeds, until the node closes.
    async fn keep_resolved(self, host: String, port: u16) {
        let mut seeds = BTreeSet::new();
        let mut interval = UNLINKED_INTERVAL_FIRST;
        let name = format!("{host}:{port}");
        while !self.is_closing() {
            let resolved = self.resolve(&host, port).await;
            match &resolved {
                Ok(found) if *found != seeds => {
                    log::info!("peer {name} resolves to {found:?}");
                    self.replace_seeds(&mut seeds, found);
                }
                Err(error) if !self.are_all_linked(&seeds) => {
                    self.report_link_failure(
                        log::Level::Warn,
                        &name,
                        None,
                        &LinkFailure::bad_address(error),
                    );
                }
                _ => {}
            }
            if resolved.is_ok() {
                self.inner.unlinked.clear(&name, None);
            }
            let lookup_due_at = self.now() + LINKED_INTERVAL;
            self.pause(interval).await;
            interval = (interval * 2).min(UNLINKED_INTERVAL_MAX);
            // While all addresses are linked, wait out the long interval, but notice a lost link within a second.
            while self.are_all_linked(&seeds) && self.now() < lookup_due_at && !self.is_closing() {
                interval = UNLINKED_INTERVAL_FIRST;
                self.pause(interval).await;
            }
        }
    }

    fn are_all_linked(&self, seeds: &BTreeSet<SocketAddr>) -> bool {
        !seeds.is_empty() && seeds.iter().all(|seed| self.peer_linked_at(*seed).is_some())
    }

    /// Changes a name's `seeds` to the addresses `found`, here and in the table of addresses to dial. Several names may
    /// resolve to one address, so the table counts references.
    fn replace_seeds(&self, seeds: &mut BTreeSet<SocketAddr>, found: &BTreeSet<SocketAddr>) {
        for stale in &*seeds - found {
            let is_linked = self.peer_linked_at(stale).is_some();
            self.inner.candidates.lock().release_resolved_seed(stale, is_linked, self.now());
            self.inner.unlinked.clear(stale, None);
            seeds.remove(&stale);
        }
        for added in found - seeds {
            let Some(task_id) = self.inner.candidates.lock().add_resolved_seed(added, self.now())
            else {
                continue;
            };
            driver::spawn(self.non_owning().keep_dialled(added, task_id));
            seeds.insert(added);
        }
        // Wake the idle dial tasks. A task ends if its address has been removed, or now has a newer task.
        self.inner.links_changed.notify(usize::MAX);
    }
}

/// The addresses of `host` that a socket bound to `local` can use; at least one. Blocks.
pub(crate) fn lookup(host: &str, port: u16, local: SocketAddr) -> io::Result<BTreeSet<SocketAddr>> {
    let usable = (host, port).to_socket_addrs()?.filter(|it| local.is_ipv6() || it.is_ipv4());
    // Sorting before truncating keeps the result stable under round-robin DNS.
    let sorted: BTreeSet<_> = usable.collect();
    if sorted.is_empty() {
        return Err(io::Error::other("no IPv4 address; for IPv6 use --listen [::]:PORT"));
    }
    Ok(sorted.into_iter().take(ADDRESSES_MAX).collect())
}
