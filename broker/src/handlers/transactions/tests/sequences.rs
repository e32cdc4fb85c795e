//! Tests of sequence numbers in transactions: reordered batches and reused sequence numbers.

use super::*;

#[test]
fn a_second_batch_does_not_overtake_a_first_that_the_coordinator_did_not_confirm() {
    let client = Client::new();
    client.broker.append("t", 0, &[b"of somebody else"]);
    client.broker.sync("t", 0);
    let producer = client.init();
    assert_eq!(client.produce(OLD, producer, 0), 48);
    assert_eq!(client.add(producer, &["t"]), [0]);
    let errors = [1, 0, 1].map(|sequence| client.produce(OLD, producer, sequence));
    assert_eq!(errors, [45, 0, 0]);
}

#[test]
fn a_transaction_with_an_epoch_of_its_own_begins_with_sequence_zero() {
    let client = Client::new();
    client.broker.append("t", 0, &[b"of somebody else"]);
    client.broker.sync("t", 0);
    let producer = client.init();
    let errors = [1, 0, 1].map(|sequence| client.produce(NEW, producer, sequence));
    assert_eq!(errors, [45, 0, 0]);
}

#[test]
fn a_producer_goes_on_with_its_sequence_in_a_topic_that_was_made_again() {
    let client = Client::new();
    let producer = client.init();
    for sequence in [0, 1] {
        assert_eq!(client.add(producer, &["t"]), [0]);
        assert_eq!(client.produce(OLD, producer, sequence), 0);
        assert!(client.end(3, producer, true).is_ok());
        let request = DeleteTopicsRequest::default()
            .with_topic_names(vec![wire_name("t")])
            .with_timeout_ms(1_000);
        assert_eq!(client.broker.call(5, request).responses[0].error_code, 0);
        client.broker.create_topic("t", 1);
    }
}

#[test]
fn a_later_sequence_after_a_transaction_without_records_is_not_fatal() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert!(client.end(3, producer, false).is_ok());
    assert_eq!(client.add(producer, &["t"]), [0]);
    let errors = [52, 0].map(|sequence| client.produce(OLD, producer, sequence));
    assert_eq!(errors, [ErrorCode::UNKNOWN_PRODUCER_ID.0, 0]);
}

#[test]
fn a_sequence_that_is_used_again_after_an_abort_is_not_taken_for_a_duplicate() {
    let client = Client::new();
    let producer = client.init();
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert_eq!(client.produce_value(OLD, producer, 0, b"aborted"), 0);
    assert!(client.end(3, producer, false).is_ok());
    assert_eq!(client.add(producer, &["t"]), [0]);
    assert_eq!(client.produce_value(OLD, producer, 0, b"new"), 59);
    assert_eq!(client.produce(OLD, producer, 1), 0, "it was on its way");
    assert_eq!(client.produce(OLD, producer, 1), 0, "a true duplicate");
    assert_eq!(client.produce_value(OLD, producer, 0, b"new"), 59);
    let next = client.init();
    assert_eq!(client.add(next, &["t"]), [0]);
    assert_eq!(client.produce_value(OLD, next, 0, b"new"), 0);
}
