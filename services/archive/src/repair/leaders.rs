//! Asks the leaders of tiered partitions to repair their tiers, and waits for them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::At;
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::retry::Backoff;
use ottla_protocol::messages::DescribeClusterRequest;
use ottla_protocol::private_tags::REPAIR_TAG;
use ottla_protocol::tiering::{RepairReply, RepairRequest, Repaired};

use super::Live;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

struct Asked {
    live: Live,
    request: RepairRequest,
    /// It begins with the first failure. A repair that is running may take any time.
    retries: Option<Backoff>,
    began: Instant,
}

pub(super) fn ask(
    cluster: &mut Cluster,
    partitions: Vec<Live>,
    skip: Option<&(At, Range<i64>)>,
) -> Outcome<Vec<(Live, Repaired)>> {
    let mut waiting = Vec::from_iter(partitions.into_iter().map(|live| Asked {
        request: RepairRequest {
            topic_id: live.topic_id,
            partition: live.at.1,
            token: new_token(),
            starts: true,
            skip: skip.filter(|it| it.0 == live.at).map(|it| it.1.clone()),
        },
        live,
        retries: None,
        began: ottla_platform::now(),
    }));
    let mut ended = Vec::new();
    while !waiting.is_empty() {
        let topics = BTreeSet::from_iter(waiting.iter().map(|it| it.live.at.0.clone()));
        let leaders = cluster.leaders(&topics)?;
        for mut asked in std::mem::take(&mut waiting) {
            let reply = match leaders.get(&asked.live.at) {
                Some(leader) => send(cluster, *leader, &asked.request)?,
                None => RepairReply::Unknown,
            };
            match reply {
                RepairReply::Done(done) => {
                    ended.push((asked.live, done));
                    continue;
                }
                RepairReply::Running => asked.request.starts = false,
                RepairReply::Failed(why) => asked.retry(cluster.timeout(), why)?,
                RepairReply::Unknown => {
                    let why = "the partition has no leader that can be reached".to_owned();
                    asked.retry(cluster.timeout(), why)?;
                }
            }
            waiting.push(asked);
        }
        if !waiting.is_empty() {
            ottla_platform::sleep(POLL_INTERVAL);
        }
    }
    ended.sort_by(|a, b| a.0.at.cmp(&b.0.at));
    Ok(ended)
}

impl Asked {
    /// Prepares another attempt, unless the first failure is older than `timeout`.
    fn retry(&mut self, timeout: Duration, why: String) -> Outcome {
        // The leader continues a long rebuild, so failures that are far apart do not add up.
        if ottla_platform::elapsed(self.began) > timeout * 2 {
            self.retries = None;
        }
        self.began = ottla_platform::now();
        let retries = self.retries.get_or_insert_with(|| Backoff::within(timeout));
        if retries.is_expired() {
            let (topic, partition) = &self.live.at;
            let what = format!("the leader of {topic}-{partition} has not repaired its tier");
            return Err(Error::new(Reason::RepairRefused, ErrorKind::Unavailable, what).why(why));
        }
        self.request.token = new_token();
        self.request.starts = true;
        Ok(())
    }
}

fn new_token() -> u64 {
    u64::from_le_bytes(ottla_platform::random_bytes())
}

fn send(cluster: &mut Cluster, leader: i32, request: &RepairRequest) -> Outcome<RepairReply> {
    let json = serde_json::to_vec(request).expect("numbers and ids always serialize to JSON");
    let response = cluster.on_broker(leader, i16::MAX, |_version| {
        DescribeClusterRequest::default().with_unknown_tagged_field(REPAIR_TAG, json.into())
    });
    let tags = match response {
        Err(error) if error.is_retriable() => return Ok(RepairReply::Failed(error.summary())),
        other => other?.unknown_tagged_fields,
    };
    let reply = tags.get(&REPAIR_TAG);
    let reply = reply.and_then(|json| serde_json::from_slice(json).ok());
    reply.ok_or_else(|| {
        let what = format!("broker {leader} has refused to repair a tier");
        Error::new(Reason::RepairRefused, ErrorKind::AccessDenied, what)
            .why("this user lacks ALTER on the cluster, or the broker has an earlier version")
    })
}
