//! Cuts, which are points in a topic's history, and their text format.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The last millisecond that RFC 3339 can represent.
const TIME_MAX_MS: i64 = 253_402_300_799_999;

/// A cut as a user specifies it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum At {
    Latest,
    /// A time in milliseconds since the Unix epoch.
    Time(i64),
    /// This many milliseconds ago, by the brokers' clocks.
    Age(i64),
    Offsets(Cut),
}

/// For each partition, the first offset that is not part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cut(pub Vec<i64>);

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (partition, offset) in self.0.iter().enumerate() {
            let comma = if partition == 0 { "" } else { "," };
            write!(f, "{comma}{partition}:{offset}")?;
        }
        Ok(())
    }
}

impl FromStr for Cut {
    type Err = String;

    fn from_str(text: &str) -> Result<Cut, String> {
        let mut named = BTreeMap::new();
        for pair in text.split(',') {
            let numbers = pair.split_once(':').and_then(|(partition, offset)| {
                let offset = offset.trim().parse().ok().filter(|offset| *offset >= 0);
                partition.trim().parse::<usize>().ok().zip(offset)
            });
            let (partition, offset) = numbers
                .ok_or_else(|| format!("\"{pair}\" is not PARTITION:OFFSET, as in 0:120,1:98"))?;
            if named.insert(partition, offset).is_some() {
                return Err(format!("partition {partition} is named twice"));
            }
        }
        match (0..named.len()).find(|partition| !named.contains_key(partition)) {
            Some(missing) => Err(format!(
                "a cut must name every partition, and {missing} is missing"
            )),
            None => Ok(Cut(named.into_values().collect())),
        }
    }
}

/// Formats a time as RFC 3339 with milliseconds, so that parsing it gives the same cut again.
pub fn time_text(time_ms: i64) -> String {
    let since = Duration::from_millis(time_ms.clamp(0, TIME_MAX_MS) as u64);
    humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string()
}
