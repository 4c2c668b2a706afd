//! A node's memory budget: its limit, its eviction policy and its replicas' usage.
//!
//! Eviction aims at a *target* somewhat below the limit (`protocol::lifecycle::budget`). While there is a limit, a data
//! replica reads the budget whenever it is locked, and publishes its own usage with each output.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::lock::Mutex;
use crate::protocol::lifecycle::budget::Budget;

#[derive(Default)]
pub(crate) struct Memory {
    budget: Mutex<Budget>,
    /// This flag and the next cache the budget's state, so that the fast paths need no lock.
    is_limited: AtomicBool,
    is_eviction_due: AtomicBool,
    evict: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Memory {
    pub(crate) fn budget(&self) -> Budget {
        *self.budget.lock()
    }

    /// Applies `change` to the budget, and refreshes the cached flags.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Budget)) {
        let mut budget = self.budget.lock();
        change(&mut budget);
        self.is_limited.store(budget.limit.is_some(), Relaxed);
        self.is_eviction_due.store(budget.is_eviction_due(), Relaxed);
    }

    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> Option<usize> {
        self.is_limited().then(|| self.budget().limit)?
    }

    /// Whether memory use is above the target, and some keys can be evicted.
    #[inline]
    pub(crate) fn is_eviction_due(&self) -> bool {
        self.is_eviction_due.load(Relaxed)
    }

    /// Sets the callback with which [`Self::evict_if_due`] evicts keys.
    pub(crate) fn evict_with(&self, evict: impl Fn() + Send + Sync + 'static) {
        self.evict.get_or_init(|| Box::new(evict));
    }

    /// Evicts keys if memory use is above the target. The caller has just unlocked a data replica.
    #[inline]
    pub(crate) fn evict_if_due(&self) {
        if self.is_eviction_due() {
            self.evict.get().inspect(|evict| evict());
        }
    }
}
