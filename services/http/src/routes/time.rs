//! Parses a time or a cut for the console, with the parser of the command line.

use axum::Json;
use ottla_client::cut;
use ottla_client::values::epoch_ms;
use ottla_state::{At, time_text};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::input::{Query, check_name};
use crate::problem::Answer;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Typed {
    /// A time, an age, offsets or `latest`, as `ottla state dump --at` takes it.
    text: String,
    /// The zone of a time that names none, such as `Europe/Berlin`. The default is UTC.
    zone: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Parsed {
    /// The same cut, with a time in UTC. An age stays an age.
    cut: String,
    /// Milliseconds since 1970. `null` for offsets.
    time_ms: Option<i64>,
}

pub(crate) async fn parse(Query(typed): Query<Typed>) -> Answer<Json<Parsed>> {
    check_name("text", &typed.text)?;
    let now_ms = epoch_ms(std::time::SystemTime::now());
    let (cut, time_ms) = match cut::parse_in(&typed.text, typed.zone.as_deref())? {
        At::Latest => ("latest".to_owned(), Some(now_ms)),
        At::Time(time_ms) => (time_text(time_ms), Some(time_ms)),
        At::Age(age_ms) => (typed.text, Some(now_ms.saturating_sub(age_ms).max(0))),
        At::Offsets(offsets) => (offsets.to_string(), None),
    };
    Ok(Json(Parsed { cut, time_ms }))
}
