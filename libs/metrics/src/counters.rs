//! The `counters!` macro, which defines a struct of counters together with its snapshot, so that a
//! counter is declared in one row.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Defines a struct of counters, a struct of their values, and the method `snapshot` that reads one
/// into the other. A row is `name: CounterType => ValueType`. The counter type needs a `snapshot`
/// method, its own or that of [`Snapshot`]. The counters are read in the order of the rows.
macro_rules! counters {
    (
        $(#[$attribute:meta])* pub struct $counters:ident;
        $(#[$snapshot_attribute:meta])* pub struct $snapshot:ident;
        $($(#[$doc:meta])* $visibility:vis $name:ident: $counter:ty => $value:ty,)*
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Default)]
        pub struct $counters {
            $($(#[$doc])* $visibility $name: $counter,)*
        }

        $(#[$snapshot_attribute])*
        pub struct $snapshot {
            $($(#[$doc])* pub $name: $value,)*
        }

        impl $counters {
            /// Reads all counters. A value that is exported under several names is read once.
            pub fn snapshot(&self) -> $snapshot {
                $snapshot { $($name: self.$name.snapshot(),)* }
            }
        }
    };
}
pub(crate) use counters;

/// Reads the current value of a counter whose type is defined in another crate.
pub(crate) trait Snapshot<Value> {
    fn snapshot(&self) -> Value;
}

impl Snapshot<u64> for AtomicU64 {
    fn snapshot(&self) -> u64 {
        self.load(Ordering::Relaxed)
    }
}

impl<const N: usize> Snapshot<[u64; N]> for [AtomicU64; N] {
    fn snapshot(&self) -> [u64; N] {
        self.each_ref().map(AtomicU64::snapshot)
    }
}

impl<T: Clone> Snapshot<T> for Mutex<T> {
    fn snapshot(&self) -> T {
        self.lock().clone()
    }
}
