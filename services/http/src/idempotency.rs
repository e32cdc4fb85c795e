//! The answers to produces that came with an `Idempotency-Key`, so that a client who missed one can
//! ask again without writing twice. They are in this broker's memory only, the oldest go first.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::Arc;

use axum::body::Bytes;
use axum::http::StatusCode;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use crate::problem::{Answer, Problem};

const KEPT_BYTES_MAX: usize = 64 << 20;
/// About what a key costs beside its text and its answer.
const ENTRY_BYTES: usize = 256;

/// The status and the body of an answer after which records may be stored.
pub(crate) type Receipt = (StatusCode, Bytes);

/// With the fingerprint of the request that it answered.
type Slot = Option<(u64, Receipt)>;

#[derive(Default)]
pub(crate) struct Keys {
    kept: Mutex<Kept>,
    hasher: RandomState,
}

#[derive(Default)]
struct Kept {
    slots: BTreeMap<Arc<str>, Arc<tokio::sync::Mutex<Slot>>>,
    /// Keys that have an answer, the oldest first, each with its bytes.
    answered: VecDeque<(Arc<str>, usize)>,
    size_bytes: usize,
}

impl Keys {
    pub(crate) fn fingerprint(&self, request: impl Hash) -> u64 {
        self.hasher.hash_one(request)
    }

    /// Runs `produce` unless that was done under this key; true: the receipt is the earlier one. A
    /// request waits for another with its key. After an error nothing is stored, and the key is
    /// free. This must be polled to its end.
    pub(crate) async fn once(
        &self,
        key: Arc<str>,
        fingerprint: u64,
        produce: impl Future<Output = Answer<Receipt>>,
    ) -> Answer<(Receipt, bool)> {
        let slot = Arc::clone(self.kept.lock().slots.entry(Arc::clone(&key)).or_default());
        let mut slot = slot.lock_owned().await;
        match &*slot {
            Some((earlier, receipt)) if *earlier == fingerprint => {
                return Ok((receipt.clone(), true));
            }
            Some(_) => {
                let detail = "this Idempotency-Key was used for another request";
                let hint = "give each request a key of its own, and repeat it byte for byte";
                return Err(Problem::new(
                    StatusCode::UNPROCESSABLE_ENTITY,
                    "E1607",
                    detail,
                    hint,
                ));
            }
            None => {}
        }
        let produced = produce.await;
        let mut kept = self.kept.lock();
        match &produced {
            Ok(receipt) => {
                *slot = Some((fingerprint, receipt.clone()));
                kept.note(key, receipt.1.len());
            }
            // Held by the map and by this request, so nobody waits.
            Err(_) if Arc::strong_count(OwnedMutexGuard::mutex(&slot)) == 2 => {
                kept.slots.remove(&key);
            }
            Err(_) => {}
        }
        produced.map(|receipt| (receipt, false))
    }
}

impl Kept {
    fn note(&mut self, key: Arc<str>, answer_bytes: usize) {
        let size_bytes = key.len() + answer_bytes + ENTRY_BYTES;
        self.size_bytes += size_bytes;
        self.answered.push_back((key, size_bytes));
        while let Some((oldest, size_bytes)) = self
            .answered
            .pop_front_if(|_| self.size_bytes > KEPT_BYTES_MAX)
        {
            self.slots.remove(&oldest);
            self.size_bytes -= size_bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_answers_make_room_and_refusals_take_none() {
        let keys = Keys::default();
        let large = Bytes::from(vec![0; KEPT_BYTES_MAX / 3]);
        let is_replayed = async |key: &str| {
            let produce = async { Ok((StatusCode::OK, large.clone())) };
            keys.once(key.into(), 0, produce).await.unwrap().1
        };
        for key in ["a", "b", "c"] {
            assert!(!is_replayed(key).await);
        }
        assert!(is_replayed("b").await && !is_replayed("a").await);
        let refused = keys.once("d".into(), 0, async { Err(Problem::usage("no")) });
        assert!(refused.await.is_err());
        assert_eq!(keys.kept.lock().slots.len(), 2);
    }
}
