//! Reads the committed records of offset ranges, in bounded memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_client::cluster::Cluster;
use ottla_client::cluster::offsets::{At, EARLIEST};
use ottla_client::consumer::reader::{PollLimits, Reader, ReaderOptions, Span};
use ottla_client::error::Outcome;
use ottla_client::record::Record;
use ottla_platform::{elapsed, now};

use crate::admin::quiet::Ends;
use crate::admin::stored;

pub(super) type Ranges = BTreeMap<At, Range<i64>>;

const LIMITS: PollLimits<'static> = PollLimits {
    wait: Duration::from_millis(100),
    records: 200_000,
    size_bytes: 32 << 20,
    topic: None,
};

pub(super) struct Scan {
    pub(super) reader: Reader,
    /// The log start offsets. A range that begins below one is read from there.
    pub(super) starts: Ends,
    polled: VecDeque<Record>,
    stalled_since: Option<Instant>,
    patience: Duration,
}

impl Scan {
    pub(super) fn new(cluster: &mut Cluster, ranges: &Ranges) -> Outcome<Scan> {
        let partitions = BTreeSet::from_iter(ranges.keys().cloned());
        let leaders = cluster.leaders(&partitions.iter().map(|at| at.0.clone()).collect())?;
        let starts = cluster.list_offsets_at(&leaders, &partitions, EARLIEST)?;
        let spans = ranges.iter().map(|(at, range)| {
            let start = starts.get(at).copied().unwrap_or(0);
            let span = Span {
                next_offset: range.start.max(start).min(range.end),
                stop_offset: range.end,
            };
            (at.clone(), span)
        });
        let options = ReaderOptions {
            read_committed: true,
            has_end: true,
            endless: false,
            lost: None,
        };
        let mut reader = Reader::new(cluster.another(), options);
        reader.assign(spans.collect(), leaders);
        Ok(Scan {
            reader,
            starts,
            polled: VecDeque::new(),
            stalled_since: None,
            patience: cluster.timeout() * 6,
        })
    }

    pub(super) fn of(cluster: &mut Cluster, at: &At, range: Range<i64>) -> Outcome<Scan> {
        Scan::new(cluster, &[(at.clone(), range)].into())
    }

    /// Returns the next records, of which there may be none, or `None` at the end.
    pub(super) fn poll(&mut self) -> Outcome<Option<Vec<Record>>> {
        if self.reader.reached_end() {
            return Ok(None);
        }
        let before = self.reader.next_offsets();
        let records = self.reader.poll_for(LIMITS)?;
        if self.reader.next_offsets() != before {
            self.stalled_since = None;
        } else if elapsed(*self.stalled_since.get_or_insert_with(now)) > self.patience {
            return Err(stored::timed_out("the brokers return no more records"));
        }
        Ok(Some(records))
    }

    pub(super) fn next(&mut self) -> Outcome<Option<Record>> {
        while self.polled.is_empty() {
            match self.poll()? {
                Some(records) => self.polled = records.into(),
                None => return Ok(None),
            }
        }
        Ok(self.polled.pop_front())
    }
}
