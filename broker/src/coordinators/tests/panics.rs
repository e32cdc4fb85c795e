//! Tests that a coordinator is restored from its log after a command panics, and that no request is
//! left waiting.

use ottla_coordinator::records::GroupRecord;
use ottla_coordinator::transactions::TransactionRecord;

use super::*;
use crate::coordinators::transactions::command::Until;
use crate::observe::panics::catch;
use ottla_replica::purgatory::{ConnectionSignal, Waiter};

/// Runs a command that removes the offset of group `g` from memory without writing a record, and
/// then panics.
fn panic_in_group_command(test: &TestBroker) {
    let (broker, now) = (&test.broker, test.now);
    let shard = broker.coordinators.groups.shard_for("g").unwrap();
    let ended = catch(|| {
        broker.coordinators.groups.write(&shard, now, |machine, _| {
            machine.replay(&GroupRecord::Offset {
                group: "g".to_owned(),
                topic: "orders".to_owned(),
                partition: 1,
                value: None,
            });
            panic!("injected");
        })
    });
    assert!(ended.is_none());
}

#[test]
fn groups_are_loaded_again_after_a_command_panicked() {
    let broker = broker();
    let (member, generation) = stable(&broker);
    let request = |offset| commit(&member, generation, "orders", offset);
    assert_eq!(committed(&broker, request(42)), 0);
    panic_in_group_command(&broker);
    assert_eq!(fetched(&broker), [("orders".to_owned(), 1, 42)]);
    assert_eq!(committed(&broker, request(43)), 0);
    assert_eq!(fetched(&broker), [("orders".to_owned(), 1, 43)]);
}

#[test]
fn a_join_that_waited_when_a_command_panicked_is_told_to_find_its_coordinator_again() {
    let test = broker();
    stable(&test);
    let second = test.call(9, join(&text(""))).member_id;
    let Reply::Parked(mut waiting) = test.begin(9, &join(&second)) else {
        panic!("it waits for the first member");
    };
    panic_in_group_command(&test);
    let broker = &test.broker;
    broker.coordinators.groups.run_timers(broker.clock.now());
    let answer = test.resume::<JoinGroupRequest>(9, &mut *waiting);
    assert_eq!(answer.map(|answer| answer.error_code), Some(16));
}

#[test]
fn commits_that_wait_for_the_disk_are_answered_after_a_command_panicked() {
    let test = broker();
    let waiting = [1, 2].map(|offset| test.begin(8, &commit(&text(""), -1, "orders", offset)));
    panic_in_group_command(&test);
    while test.broker.replicas.flush.run_one() {}
    for reply in waiting {
        let Reply::Parked(mut parked) = reply else {
            panic!("it is answered before it is durable");
        };
        let answer = test.resume::<OffsetCommitRequest>(8, &mut *parked).unwrap();
        assert_eq!(answer.topics[0].partitions[0].error_code, 0);
    }
    assert_eq!(fetched(&test), [("orders".to_owned(), 1, 2)]);
}

#[test]
fn transactions_are_loaded_again_after_a_command_panicked() {
    let test = TestBroker::with_config(&[("transaction.state.log.num.partitions", "1")]);
    let find = FindCoordinatorRequest::default().with_key(text("tx"));
    assert_eq!(test.call(3, find.with_key_type(1)).error_code, 0);
    let init = || {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text("tx"))))
            .with_transaction_timeout_ms(10_000);
        let answer = test.call(4, request);
        (answer.error_code, answer.producer_id, answer.producer_epoch)
    };
    let (_, producer_id, epoch) = init();
    let waiter = Waiter::new(&ConnectionSignal::new(|| {}));
    let transactions = &test.broker.coordinators.transactions;
    let ended = catch(|| {
        transactions.submit::<(), _>(
            &waiter,
            test.now,
            "tx".into(),
            Until::Committed,
            |machine, _| {
                let (id, value) = ("tx".into(), None);
                machine.replay(TransactionRecord { id, value });
                panic!("injected");
            },
        )
    });
    assert!(ended.is_none());
    assert_eq!(init(), (0, producer_id, epoch + 1));
}
