//! Tests that replay the requests of Flink's exactly-once sink. `scripts/flink` runs Flink itself.
//!
//! The sink's writer uses one transactional id per checkpoint, with a producer from a pool. Its
//! committer knows only the producer id and epoch, and commits with the older protocol on its own
//! connection.

use super::*;

/// The EndTxn version that the committer uses.
const RESUMED: i16 = 4;

impl Client {
    /// Performs the writer's requests for one checkpoint, excluding the commit.
    fn write_checkpoint(&self, version: i16) -> Producer {
        let producer = self.init();
        if version == OLD {
            assert_eq!(self.add(producer, &["t"]), [0]);
        }
        assert_eq!(self.produce(version, producer, 0), 0);
        producer
    }

    fn open_transactions(&self) -> usize {
        let request = ListTransactionsRequest::default().with_state_filters(vec![text("Ongoing")]);
        self.broker.call(1, request).transaction_states.len()
    }
}

#[test]
fn a_pooled_id_is_used_again_on_older_connections() {
    for (version, end) in [(OLD, 3), (NEW, RESUMED), (NEW, 5)] {
        let client = Client::new();
        for connection in [3, 1, 2, 0] {
            let producer = client.on(connection).write_checkpoint(version);
            assert!(client.end(end, producer, true).is_ok());
        }
        assert_eq!(client.seen(), [8, 8]);
    }
}

#[test]
fn a_committer_ends_on_an_older_connection_what_a_writer_began() {
    for version in [OLD, NEW] {
        let client = Client::new();
        for writer in 1..=3 {
            let producer = client.on(writer).write_checkpoint(version);
            assert!(client.on(0).end(RESUMED, producer, true).is_ok());
        }
        assert_eq!(client.seen(), [6, 6]);
    }
}

#[test]
fn a_restored_job_commits_its_checkpoint_again_and_aborts_what_came_after() {
    for version in [OLD, NEW] {
        let client = Client::new();
        let kept = client.on(2).write_checkpoint(version);
        assert!(client.on(3).end(RESUMED, kept, true).is_ok());
        assert!(client.on(1).end(RESUMED, kept, true).is_ok());
        assert_eq!(client.seen(), [2, 2]);
        let lingering = client.on(4).write_checkpoint(version);
        assert_eq!(client.open_transactions(), 1);
        assert!(client.on(0).init().epoch > lingering.epoch);
        assert_eq!((client.open_transactions(), client.seen()), (0, [4, 4]));
        assert_eq!(client.end(RESUMED, lingering, true), Err(90));
    }
}
