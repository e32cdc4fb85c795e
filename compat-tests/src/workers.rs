//! A share group and a streams group of the Java client on the topic `jobs`
//! (`compat-tests/clients/Workers.java`), for tests that move groups to another cluster.

use std::ops::Range;

use anyhow::{Result, ensure};
use ottla_testkit::process::run;

use crate::group_wire::call;
use crate::rust_client as client;
use crate::wire::{Raw, header};

const RESOURCE_GROUP: i8 = 32;
/// A key of each group, with a value that is not the default.
const KEYS: [(&str, &str, &str); 2] = [
    ("workers", "share.auto.offset.reset", "earliest"),
    ("tally", "streams.initial.rebalance.delay.ms", "17"),
];

/// The records that one run of the program got.
#[derive(Debug, Default)]
struct Delivered {
    /// The offsets that the share group got, and those among them that were delivered before.
    share: Vec<i64>,
    repeated: Vec<i64>,
    streams: Vec<i64>,
}

/// Creates the topic with six records and lets both groups read them. The share group releases the
/// offsets 2 and 5, rejects 4 and accepts the others.
pub fn begin(bootstrap: &str) -> Result<()> {
    client::create_topic(bootstrap, "jobs", 1, &[])?;
    for (group, key, value) in KEYS {
        let request = header(44, 0, 7).i32(1).i8(RESOURCE_GROUP).string(group);
        let request = request.i32(1).string(key).i8(0).string(value).i8(0);
        let mut answer = call(&mut Raw::connect(bootstrap)?, &request)?;
        answer.take(8)?;
        ensure!(answer.i16()? == 0, "{key}: {}", answer.string()?);
    }
    produce(bootstrap, 0..6)?;
    let got = work(bootstrap, "aaraxr")?;
    let all = [0, 1, 2, 3, 4, 5];
    ensure!(got.share == all && got.streams == all, "{got:?}");
    Ok(())
}

/// Adds two records, and checks that the groups have their keys and continue after [`begin`]. The
/// share group must get the offsets `share`. Returns those whose delivery count is above 1.
pub fn resume(bootstrap: &str, share: &[i64]) -> Result<Vec<i64>> {
    for (group, key, value) in KEYS {
        let request = header(32, 1, 7).i32(1).i8(RESOURCE_GROUP).string(group);
        let request = request.i32(1).string(key).i8(0);
        let mut answer = call(&mut Raw::connect(bootstrap)?, &request)?;
        answer.take(8)?;
        let (code, message) = (answer.i16()?, answer.string()?);
        ensure!(code == 0, "{key}: {message}");
        // Skip the resource, the number of keys and the key.
        answer.take(1 + 2 + group.len() + 4 + 2 + key.len())?;
        let found = answer.string()?;
        ensure!(found == value, "{key} of {group} is {found}");
    }
    produce(bootstrap, 6..8)?;
    let got = work(bootstrap, "aaaaaaaa")?;
    ensure!(got.share == share && got.streams == [6, 7], "{got:?}");
    Ok(got.repeated)
}

fn produce(bootstrap: &str, offsets: Range<i64>) -> Result<()> {
    let record = |offset: i64| client::value_record(offset.to_string().as_bytes());
    client::produce(
        bootstrap,
        "jobs",
        0,
        &Vec::from_iter(offsets.map(record)),
        &[],
    )?;
    Ok(())
}

fn work(bootstrap: &str, verdicts: &str) -> Result<Delivered> {
    let state = tempfile::tempdir()?;
    let mut java = crate::jvm::current();
    java.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    java.args(["Workers", bootstrap]).arg(state.path());
    let output = run(java.arg(verdicts), b"")?;
    ensure!(output.status.success(), "{}", output.all());
    let mut got = Delivered::default();
    for line in output.stdout.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["streams", offset] => got.streams.push(offset.parse()?),
            ["share", offset, count] => {
                got.share.push(offset.parse()?);
                if count != "1" {
                    got.repeated.push(offset.parse()?);
                }
            }
            _ => {}
        }
    }
    Ok(got)
}
