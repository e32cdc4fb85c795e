//! A box that is allocated by the first mutable access. A broker may have 100,000 partitions, most
//! of which never use most of their collections.
//!
//! A [`Lazy<T>`] behaves exactly like a `T` that began as `T::default()`. Code that visits idle
//! partitions changes it through [`Lazy::allocated`]; forgetting that costs only memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::{Deref, DerefMut};

/// A type whose default value is a constant.
pub trait Empty: Default + 'static {
    /// Must equal `Self::default()`.
    const EMPTY: &'static Self;
}

impl<T: 'static> Empty for Vec<T> {
    const EMPTY: &'static Self = &Vec::new();
}

impl<T: 'static> Empty for VecDeque<T> {
    const EMPTY: &'static Self = &VecDeque::new();
}

impl<T: 'static> Empty for BTreeSet<T> {
    const EMPTY: &'static Self = &BTreeSet::new();
}

impl<K: 'static, V: 'static> Empty for BTreeMap<K, V> {
    const EMPTY: &'static Self = &BTreeMap::new();
}

/// A value that takes one pointer until it is first changed.
#[derive(Default)]
pub struct Lazy<T>(Option<Box<T>>);

impl<T> Lazy<T> {
    pub fn is_allocated(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the value for a change that would do nothing to an empty one.
    #[inline]
    pub fn allocated(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T: Empty> Deref for Lazy<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: Empty> DerefMut for Lazy<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_with(allocate::<T>).as_mut()
    }
}

#[cold]
fn allocate<T: Default>() -> Box<T> {
    Box::default()
}

impl<T: Empty + fmt::Debug> fmt::Debug for Lazy<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_allocates() {
        let mut numbers = Lazy::<Vec<u8>>::default();
        assert!(numbers.is_empty() && numbers.allocated().is_none());
        assert!(!numbers.is_allocated());
        numbers.push(1);
        numbers.push(2);
        assert_eq!(numbers.allocated().and_then(Vec::pop), Some(2));
        assert_eq!(*numbers, [1]);
    }
}
