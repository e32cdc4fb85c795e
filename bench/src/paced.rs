//! An open-loop producer. Batches are sent on a fixed schedule, and latency is measured from when a
//! batch was due, not from when it could be sent. A broker stall therefore counts against every
//! batch that waited.

use anyhow::{Result, anyhow};
use hdrhistogram::Histogram;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::report::Report;
use crate::target::Target;
use crate::{nap, replay, stored};

/// The parameters of the load, which goes to partition 0.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub bootstrap: String,
    pub topic: String,
    pub record_bytes: usize,
    pub batch_bytes: usize,
    pub bytes_per_second: f64,
    /// The `acks` setting: 1, or -1 for all.
    pub acks: i16,
}

/// A producer that runs until `finish` is called.
pub(crate) struct Paced {
    stop: Arc<OnceLock<Instant>>,
    sender: JoinHandle<Result<()>>,
    receiver: JoinHandle<Result<Histogram<u64>>>,
}

impl Paced {
    pub(crate) fn start(load: &Load) -> Result<Paced> {
        let (batch, _) = replay::batch(load.batch_bytes, load.record_bytes)?;
        let interval = Duration::from_secs_f64(batch.len() as f64 / load.bytes_per_second);
        let frame = replay::frame(&load.topic, 0, load.acks, &batch)?;
        let mut stream = TcpStream::connect(&load.bootstrap)?;
        stream.set_nodelay(true)?;
        let mut answers = stream.try_clone()?;
        answers.set_read_timeout(Some(Duration::from_secs(60)))?;
        let (due, sent) = mpsc::channel::<Instant>();
        let stop = Arc::new(OnceLock::new());
        let stopped = Arc::clone(&stop);
        let mut next = Instant::now();
        let sender = std::thread::spawn(move || -> Result<()> {
            // Batches that were due before the stop are still sent, because they have waited
            // longest.
            while stopped.get().is_none_or(|end| next <= *end) {
                std::thread::sleep(next.saturating_duration_since(Instant::now()));
                stream.write_all(&frame)?;
                due.send(next)?;
                next += interval;
            }
            Ok(())
        });
        let topic = load.topic.clone();
        let receiver = std::thread::spawn(move || {
            let mut latency_us = replay::histogram()?;
            let mut answer = Vec::new();
            for due in sent {
                replay::receive(&mut answers, &topic, &mut answer)?;
                latency_us.saturating_record(due.elapsed().as_micros() as u64);
            }
            Ok(latency_us)
        });
        Ok(Paced {
            stop,
            sender,
            receiver,
        })
    }

    /// Stops the producer, and returns the microseconds from each batch's due time to its response.
    pub(crate) fn finish(self) -> Result<Histogram<u64>> {
        self.stop.get_or_init(Instant::now);
        let panicked = |_| anyhow!("the paced producer panicked");
        self.sender.join().map_err(panicked)??;
        self.receiver.join().map_err(panicked)?
    }

    /// Runs the producer for the duration of `work`.
    pub(crate) fn during<T>(
        load: &Load,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Histogram<u64>)> {
        let paced = Paced::start(load)?;
        let result = work();
        let latency_us = paced.finish()?;
        Ok((result?, latency_us))
    }
}

/// Runs `work` alongside a producer on a separate topic, and reports the effect on that producer.
/// Returns the brokers' CPU-seconds during `work`, and how many of them the producer alone would
/// have used.
pub(crate) fn beside<T>(
    target: &Target,
    bytes_per_second: f64,
    span: Duration,
    name: &str,
    report: &mut Report,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, f64, f64)> {
    let live = Load {
        bootstrap: target.bootstrap.clone(),
        topic: target.topic(1, &[])?,
        record_bytes: 1000,
        batch_bytes: 16_384,
        bytes_per_second,
        acks: 1,
    };
    // An unmeasured run warms up code that runs for the first time.
    let ((), first) = Paced::during(&live, || nap(span / 2))?;
    let (percent, alone) = Paced::during(&live, || target.idle_percent(span))?;
    let began = Instant::now();
    let ((result, cpu), meanwhile) = Paced::during(&live, || target.cpu_of(work))?;
    let its_share = percent / 100.0 * began.elapsed().as_secs_f64();
    let (_, records) = replay::batch(live.batch_bytes, live.record_bytes)?;
    let batches = first.len() + alone.len() + meanwhile.len();
    stored::check(&live.bootstrap, &live.topic, batches * u64::from(records))?;
    let mut add = |figure: &str, value| report.add(figure, value);
    for (name, latency_us) in [("alone", &alone), (name, &meanwhile)] {
        for (text, quantile) in [("median", 0.5), ("99th percentile", 0.99)] {
            add(
                &format!("produce {name}, ms: {text}"),
                quantile_ms(latency_us, quantile),
            );
        }
    }
    let times = quantile_ms(&meanwhile, 0.99) / quantile_ms(&alone, 0.99);
    add("the producer's 99th percentile, times that alone", times);
    Ok((result, cpu, its_share))
}

/// A quantile in milliseconds.
pub(crate) fn quantile_ms(latency_us: &Histogram<u64>, quantile: f64) -> f64 {
    latency_us.value_at_quantile(quantile) as f64 / 1000.0
}
