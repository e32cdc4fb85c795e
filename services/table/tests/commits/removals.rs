//! Compaction that does not wait for a log table, at each request of a commit.

use std::time::Instant;

use ottla_compat_tests::upgrade::ottla_ok;
use ottla_protocol::types::BrokerId;
use ottla_state::query::{Reply, Request};
use ottla_state::{Brokers, StateError, TopicLayout};

use super::*;

/// Compacts the topic before one of its requests.
struct Compacting<'a> {
    remote: Remote<'a>,
    bootstrap: &'a str,
    requests_left: i32,
}

impl Brokers for Compacting<'_> {
    fn layout(&mut self, topic: Option<&str>) -> Result<Vec<TopicLayout>, StateError> {
        self.remote.layout(topic)
    }

    fn call(&mut self, broker: BrokerId, request: Request) -> Result<Reply, StateError> {
        if self.requests_left == 0 {
            ottla_ok(self.bootstrap, "topic compact t --wait").unwrap();
        }
        self.requests_left -= 1;
        self.remote.call(broker, request)
    }

    fn now(&self) -> Instant {
        self.remote.now()
    }

    fn pause(&mut self, pause: Duration) {
        self.remote.pause(pause);
    }

    fn progress(&mut self, done: u64, total: u64) -> bool {
        self.remote.progress(done, total)
    }
}

#[test]
fn a_rebuild_has_or_reports_a_record_that_compaction_removes_meanwhile() -> Result<()> {
    let (world, _broker, _folder) = World::start("log")?;
    client::alter_topic(&world.bootstrap, "t", &[("cleanup.policy", "compact")])?;
    let mut committer = world.healthy()?;
    world.commit(&mut committer, FOREVER)?;
    let definition = Definition {
        kind: world.kind.to_owned(),
        format: world.format.to_owned(),
    };
    let tables = Tables::new(world.store.store("test"), &world.tables.to_string_lossy());
    let store = tables.of("t", world.topic_id()?);
    let mut rows = 0;
    for request in 0.. {
        let record = Record {
            key: Some(b"key".to_vec()),
            ..value_record(b"value")
        };
        client::produce(&world.bootstrap, "t", 0, &[record.clone(), record], &[])?;
        committer.settings = Some(Settings {
            rebuild: request.to_string(),
            ..settings()
        });
        let mut cluster = world.connect()?;
        let mut brokers = Compacting {
            remote: Remote::new(&mut cluster),
            bootstrap: &world.bootstrap,
            requests_left: request,
        };
        let mut source = Source {
            brokers: &mut brokers,
            schemas: &mut NoSchemas,
        };
        if committer.commit(&mut source, &definition, FOREVER).is_err() {
            world.commit(&mut committer, FOREVER)?;
        }
        let rows_before = rows;
        rows = reader::rows(reader::snapshots(world.export()?)?.last().unwrap())?.len();
        let head = store.head()?.unwrap();
        let missed: Vec<(i32, std::ops::Range<i64>)> =
            serde_json::from_str(&head.metadata.properties["ottla.missing"])?;
        let replaced = 2 * i64::from(request);
        let is_reported = missed.iter().any(|gap| gap.1.contains(&replaced));
        ensure!(
            rows == rows_before + 2 || is_reported,
            "a compaction before request {request} has gone unreported"
        );
        if brokers.requests_left >= 0 {
            ensure!(!missed.is_empty(), "no compaction has come early enough");
            break;
        }
    }
    Ok(())
}
