//! A short list that takes little memory.
//!
//! A counter, or the deadline of a string, is a key's only field. One element therefore needs no allocation. Unlike
//! `SmallVec`, the list is no larger than that element, and grows by a quarter instead of doubling.

use std::ops::{Deref, DerefMut};

#[derive(Clone)]
pub(super) enum Few<T> {
    One(T),
    Others(Vec<T>),
}

impl<T> Few<T> {
    pub(super) fn insert(&mut self, at: usize, element: T) {
        if self.is_empty() {
            *self = Self::One(element);
            return;
        }
        self.change(|all| {
            if all.len() == all.capacity() {
                all.reserve_exact(1 + all.len() / 4);
            }
            all.insert(at, element);
        });
    }

    pub(super) fn remove(&mut self, at: usize) -> T {
        self.change(|all| all.remove(at))
    }

    pub(super) fn retain(&mut self, stays: impl FnMut(&T) -> bool) {
        self.change(|all| all.retain(stays));
    }

    fn change<R>(&mut self, change: impl FnOnce(&mut Vec<T>) -> R) -> R {
        let mut all = std::mem::take(self).into();
        let result = change(&mut all);
        *self = all.into();
        result
    }
}

impl<T> Default for Few<T> {
    fn default() -> Self {
        Self::Others(Vec::new())
    }
}

impl<T> From<Vec<T>> for Few<T> {
    fn from(all: Vec<T>) -> Self {
        <[T; 1]>::try_from(all).map_or_else(Self::Others, |[one]| Self::One(one))
    }
}

impl<T> From<Few<T>> for Vec<T> {
    fn from(few: Few<T>) -> Self {
        match few {
            Few::One(one) => vec![one],
            Few::Others(all) => all,
        }
    }
}

impl<T> Deref for Few<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self {
            Self::One(one) => std::slice::from_ref(one),
            Self::Others(all) => all,
        }
    }
}

impl<T> DerefMut for Few<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [T] {
        match self {
            Self::One(one) => std::slice::from_mut(one),
            Self::Others(all) => all,
        }
    }
}
