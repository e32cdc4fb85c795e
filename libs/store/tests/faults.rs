//! The faults of the fake. A simulation proves nothing if they do not happen.

use std::sync::Arc;
use std::time::Duration;

use ottla_platform::{block_on, now};
use ottla_store::fake::{Fake, Fault, Faults};
use ottla_store::{Call, Marker};
use parking_lot::Mutex;

const TIMEOUT: Duration = Duration::from_secs(1000);

/// Returns a fake, and a function that lets time pass for it.
fn with_clock(seed: u64) -> (Fake, impl Fn(Duration)) {
    let time = Arc::new(Mutex::new(Duration::ZERO));
    let clock = Arc::clone(&time);
    let fake = Fake::new("/fake", seed, TIMEOUT, move || *clock.lock());
    let stepped = fake.clone();
    let pass = move |duration: Duration| {
        *time.lock() += duration;
        stepped.step();
    };
    (fake, pass)
}

/// Returns whether the call has succeeded, or `None` if it has no answer.
fn outcome(call: &mut Call<()>) -> Option<bool> {
    block_on(call, Some(now())).map(|result| result.is_ok())
}

#[test]
fn each_fault_has_its_answer_and_its_effects() {
    // The answer and the effect at once, and the answer and the effect that come later.
    let cases = [
        (Fault::Fails, (Some(false), false), (None, false)),
        (Fault::Hangs, (None, false), (None, false)),
        (
            Fault::FailsAfterApplying,
            (Some(false), true),
            (None, false),
        ),
        (Fault::AnswersLate, (None, true), (Some(true), false)),
        (Fault::AppliesLate, (Some(false), false), (None, true)),
        (Fault::AppliesTwice, (Some(true), true), (None, true)),
    ];
    for (fault, at_once, later) in cases {
        let (fake, pass) = with_clock(0);
        fake.lock().faults.outage = Some(("put a", fault));
        let mut call = fake.store("test").start_put("a", Vec::new());
        let mut look = || {
            (
                outcome(&mut call),
                fake.lock().objects.remove("a").is_some(),
            )
        };
        assert_eq!(look(), at_once, "{fault:?}");
        pass(2 * TIMEOUT);
        assert_eq!(look(), later, "{fault:?}");
    }
}

#[test]
fn a_creation_that_is_repeated_finds_its_own_object() {
    let fake = Fake::immediate("/fake");
    let store = fake.scripted_store("test", |_| Some(Fault::AppliesTwice));
    assert_eq!(store.create("a", vec!["x".into()]), Ok(false));
    assert_eq!(fake.lock().objects["a"], "x");
}

#[test]
fn a_delayed_request_takes_effect_on_the_callers_clock() {
    let (fake, pass) = with_clock(0);
    fake.lock().faults.delay_ms = 10..=10;
    let mut call = fake.store("test").start_put("a", Vec::new());
    pass(Duration::from_millis(9));
    assert_eq!(outcome(&mut call), None);
    assert!(fake.lock().objects.is_empty());
    pass(Duration::from_millis(1));
    assert_eq!(outcome(&mut call), Some(true));
}

#[test]
fn a_handle_that_is_unmounted_sees_and_writes_only_its_own_directory() {
    let fake = Fake::immediate("/fake");
    let [lost, sound] = ["lost", "sound"].map(|name| fake.store(name));
    let marker = Marker::archive("1");
    marker.create(&lost).unwrap();
    let unmounted = Faults {
        is_unmounted: true,
        ..Faults::default()
    };
    fake.lock().faults_of.insert("lost".to_owned(), unmounted);
    lost.put("a", Vec::new()).unwrap();
    assert!(marker.check(&lost).is_err());
    assert_eq!(lost.list("", None).unwrap(), ["a"]);
    assert_eq!(sound.list("", None).unwrap(), ["keeper"]);
    fake.lock().faults_of.clear();
    assert_eq!(lost.list("", None).unwrap(), ["keeper"]);
}

#[test]
fn the_seed_alone_decides_the_random_faults() {
    let run = |seed: u64| {
        let (fake, pass) = with_clock(seed);
        fake.lock().faults.fault_every = 2;
        let store = fake.store("test");
        let put = |number: u32| store.start_put(&number.to_string(), Vec::new());
        let mut calls = Vec::from_iter((0..300).map(put));
        pass(TIMEOUT);
        assert_eq!(fake.lock().counts.len(), 6);
        Vec::from_iter(calls.iter_mut().map(outcome))
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1), run(2));
}
