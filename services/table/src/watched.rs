//! Times the requests to a store, so that one that hangs can be reported before it fails.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::error::Outcome;
use parking_lot::Mutex;

use crate::store::Objects;

pub(crate) struct Watched {
    objects: Arc<dyn Objects>,
    /// The start times of the requests that are waiting, oldest first.
    waiting: Mutex<Vec<Instant>>,
}

impl Watched {
    pub(crate) fn new(objects: Arc<dyn Objects>) -> Watched {
        Watched {
            objects,
            waiting: Mutex::default(),
        }
    }

    pub(crate) fn longest_wait(&self) -> Duration {
        let waiting = self.waiting.lock();
        waiting.first().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn call<T>(&self, request: impl FnOnce(&dyn Objects) -> T) -> T {
        let began = Instant::now();
        self.waiting.lock().push(began);
        let answer = request(&*self.objects);
        let mut waiting = self.waiting.lock();
        if let Some(at) = waiting.iter().position(|it| *it == began) {
            waiting.remove(at);
        }
        answer
    }
}

impl Objects for Watched {
    fn get(&self, path: &str, range: Range<u64>) -> Outcome<Option<Bytes>> {
        self.call(|objects| objects.get(path, range))
    }

    fn put(&self, path: &str, bytes: Bytes) -> Outcome {
        self.call(|objects| objects.put(path, bytes))
    }

    fn create(&self, path: &str, bytes: Bytes) -> Outcome<bool> {
        self.call(|objects| objects.create(path, bytes))
    }

    fn list(&self, folder: &str) -> Outcome<Vec<String>> {
        self.call(|objects| objects.list(folder))
    }

    fn delete(&self, path: &str) -> Outcome {
        self.call(|objects| objects.delete(path))
    }

    fn prepare(&self) -> Outcome {
        self.call(|objects| objects.prepare())
    }
}
