//! A caller can always give up. The tests of a directory that hangs are beside its code.

use std::net::TcpListener;
use std::time::Duration;

use ottla_store::fake::{Fake, Fault};
use ottla_store::{Marker, Store, StoreErrorKind};
use ottla_testkit::wait;

/// Returns a bucket that accepts connections and never answers, for as long as the listener exists.
fn silent_bucket(timeout_ms: u32) -> (Store, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let url = format!("s3://b/a?endpoint=http://{address}&retries=0&timeout_ms={timeout_ms}");
    let keys = ["access_key_id", "secret_access_key"].map(|name| (name.into(), "test-key".into()));
    (Store::open(&url, &keys).unwrap(), listener)
}

#[test]
fn every_call_to_a_store_that_hangs_times_out() {
    let fake = Fake::new("/fake", 0, Duration::from_millis(5), || Duration::ZERO);
    fake.lock().faults.outage = Some(("", Fault::Hangs));
    let (bucket, _listener) = silent_bucket(50);
    for store in [fake.store("test"), bucket] {
        let results = [
            store.get("a", 1).map(drop),
            store.put("a", Vec::new()),
            store.create("a", Vec::new()).map(drop),
            store.delete("a"),
            store.list("f", None).map(drop),
            Marker::archive("1").check(&store),
        ];
        for result in results {
            let error = result.unwrap_err();
            assert_eq!(error.kind, StoreErrorKind::TimedOut, "{error}");
        }
    }
}

#[test]
fn a_thread_that_waits_is_visible_and_can_be_cancelled() {
    let (store, _listener) = silent_bucket(u32::MAX);
    ottla_platform::scope(|scope| {
        let thread = scope.spawn(|| store.get("a", 1));
        wait::until(|| store.longest_wait() > Duration::ZERO);
        store.cancel();
        assert_eq!(thread.join().unwrap_err().kind, StoreErrorKind::Cancelled);
    });
}

#[test]
fn a_call_that_has_ended_does_not_count_as_waiting() {
    let store = Fake::immediate("/fake").store("test");
    store.prepare().unwrap();
    assert_eq!(store.longest_wait(), Duration::ZERO);
}
