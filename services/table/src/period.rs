//! The partitions of a log table by time. They are called periods here, because a partition is one
//! of the topic.

use ottla_rows::TIMESTAMP_ID;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The numbers are the ids of Iceberg's partition specs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Partitioning {
    #[default]
    None = 0,
    Day = 1,
    Hour = 2,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Period {
    pub(crate) by: Partitioning,
    /// The days or hours since 1970, or `None` for records without a timestamp.
    pub(crate) number: Option<i32>,
}

impl Partitioning {
    pub(crate) const ALL: [Partitioning; 3] =
        [Partitioning::None, Partitioning::Day, Partitioning::Hour];

    /// Parses a value of `ottla.table.partition.by`.
    pub fn named(name: &str) -> Partitioning {
        serde_json::from_value(name.into()).unwrap_or_default()
    }

    pub(crate) fn period_of(self, timestamp_ms: i64) -> Period {
        let length_ms = match self {
            Partitioning::None => return Period::default(),
            Partitioning::Day => 86_400_000,
            Partitioning::Hour => 3_600_000,
        };
        let number = timestamp_ms
            .div_euclid(length_ms)
            .clamp(i32::MIN.into(), i32::MAX.into());
        let number = (timestamp_ms != -1).then_some(number as i32);
        Period { by: self, number }
    }

    pub(crate) fn field_id(self) -> i32 {
        999 + self as i32
    }

    /// Returns the name of the partition field, and its type in a manifest.
    pub(crate) fn field(self) -> Option<(&'static str, Value)> {
        match self {
            Partitioning::None => None,
            Partitioning::Day => Some((
                "_kafka_timestamp_day",
                json!({"type": "int", "logicalType": "date"}),
            )),
            Partitioning::Hour => Some(("_kafka_timestamp_hour", json!("int"))),
        }
    }

    pub(crate) fn spec(self) -> Value {
        let field = self.field().map(|(name, _)| {
            json!({
                "source-id": TIMESTAMP_ID,
                "field-id": self.field_id(),
                "name": name,
                "transform": self,
            })
        });
        json!({"spec-id": self as i32, "fields": Vec::from_iter(field)})
    }
}
