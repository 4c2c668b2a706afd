//! A node's memory budget: its limit, its eviction policy and what its replicas use.
//!
//! A replica learns what the others use when it is entered, and publishes its own usage with each output.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use crate::lock::Mutex;
use crate::protocol::lifecycle::budget::Budget;

#[derive(Default)]
pub(crate) struct Memory {
    budget: Mutex<Budget>,
    /// Copies of what the budget says, for the paths that have nothing to do.
    is_limited: AtomicBool,
    is_due: AtomicBool,
    evict: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Memory {
    pub(crate) fn budget(&self) -> Budget {
        *self.budget.lock()
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Budget)) {
        let mut budget = self.budget.lock();
        change(&mut budget);
        self.is_limited.store(budget.limit.is_some(), Relaxed);
        self.is_due.store(budget.is_due(), Relaxed);
    }

    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    pub(crate) fn limit(&self) -> Option<usize> {
        self.is_limited().then(|| self.budget().limit)?
    }

    /// Whether the node is over its target.
    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }

    /// Names what [`Self::relieve`] calls.
    pub(crate) fn evict_with(&self, evict: impl Fn() + Send + Sync + 'static) {
        self.evict.get_or_init(|| Box::new(evict));
    }

    /// Evicts if the node is over its target. The caller has just left a data replica.
    #[inline]
    pub(crate) fn relieve(&self) {
        if self.is_due() {
            self.evict.get().inspect(|evict| evict());
        }
    }
}
