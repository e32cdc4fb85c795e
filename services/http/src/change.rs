//! The inputs of a route that deletes or overwrites, and its dry run.
//!
//! Such a route takes each input from the query or from the body. It refuses two different values
//! of an input, and a name that is nearly that of an input, because ignoring either could destroy
//! more than the caller has asked for. Any other name is left to the input's type where the route's
//! row declares its inputs, and is ignored elsewhere.
//!
//! [`post`], [`put`], [`patch`] and [`delete`] accept only a handler that extracts a [`Change`].

mod names;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{self, FromRequest, FromRequestParts as _, RawPathParams, Request};
use axum::handler::Handler;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::MethodRouter;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::app::App;
use crate::input::{Text, object};
use crate::problem::{Answer, Problem};
use crate::route::Route;

pub(crate) const DRY_RUN: &str = "dry_run";

/// The inputs of a request, and whether it is a dry run.
pub(crate) struct Change<T = NoInputs>(pub(crate) T, pub(crate) DryRun);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoInputs {}

/// If this is true, the handler makes every check that it can, and changes nothing.
#[derive(Clone, Copy)]
pub(crate) struct DryRun(pub(crate) bool);

impl DryRun {
    /// Returns the response of a route that has no result.
    pub(crate) fn done(self) -> Response {
        match self.0 {
            true => self.answer(serde_json::Map::new()),
            false => StatusCode::NO_CONTENT.into_response(),
        }
    }

    /// Returns the response with this result, which must be an object.
    pub(crate) fn answer(self, result: impl Serialize) -> Response {
        self.answer_with(StatusCode::OK, result)
    }

    /// Like `answer`. The status of a dry run is 200 where the real request would get 201 or 202.
    pub(crate) fn answer_with(self, status: StatusCode, result: impl Serialize) -> Response {
        #[derive(Serialize)]
        struct Marked<T> {
            #[serde(flatten)]
            result: T,
            dry_run: bool,
        }
        let DryRun(dry_run) = self;
        let status = match status {
            StatusCode::CREATED | StatusCode::ACCEPTED if dry_run => StatusCode::OK,
            status => status,
        };
        match dry_run {
            true => (status, Json(Marked { result, dry_run })).into_response(),
            false => (status, Json(result)).into_response(),
        }
    }
}

/// Implemented by the extractors of a handler, as axum lists them, if the last is a [`Change`].
pub(crate) trait EndsWithChange: 'static {}
impl<M: 'static, T: 'static> EndsWithChange for (M, Change<T>) {}
impl<M: 'static, A: 'static, T: 'static> EndsWithChange for (M, A, Change<T>) {}
impl<M: 'static, A: 'static, B: 'static, T: 'static> EndsWithChange for (M, A, B, Change<T>) {}
impl<M: 'static, A: 'static, B: 'static, C: 'static, T: 'static> EndsWithChange
    for (M, A, B, C, Change<T>)
{
}
impl<M: 'static, A: 'static, B: 'static, C: 'static, D: 'static, T: 'static> EndsWithChange
    for (M, A, B, C, D, Change<T>)
{
}

macro_rules! methods {
    ($($method:ident)*) => {$(
        pub(crate) fn $method<X: EndsWithChange>(serve: impl Handler<X, App>) -> MethodRouter<App> {
            crate::methods::$method(serve)
        }
    )*};
}
methods!(post put patch delete);

impl<T: DeserializeOwned + JsonSchema> FromRequest<App> for Change<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &App) -> Answer<Self> {
        let (mut parts, body) = request.into_parts();
        let route = parts.extensions.get::<&'static Route>().copied();
        let route = route.ok_or_else(Problem::internal)?;
        let path = RawPathParams::from_request_parts(&mut parts, app).await;
        let path = path.map_err(|refused| Problem::usage(refused.body_text()))?;
        let node = Arc::clone(&app.node);
        let body = Text::read(body, route.body_bytes_max, &node).await?;
        let mut inputs = Inputs::of::<T>(route);
        for (name, value) in &path {
            inputs.path.insert(name.to_owned(), value.to_owned());
        }
        inputs.read_body(&body.utf8)?;
        inputs.read_query(&parts.uri)?;
        inputs.finish()
    }
}

/// Refuses `dry_run` in the query of a route that changes something and has no dry run.
pub(crate) fn refuse_dry_run(uri: &Uri) -> Answer<()> {
    let pairs = pairs(uri)?;
    pairs
        .iter()
        .try_for_each(|(name, value)| refuse_if_dry_run(name, value))
}

/// Refuses `dry_run` as a top-level key of a JSON object, or as a field of a form.
pub(crate) fn refuse_dry_run_in_body(body: &[u8]) -> Answer<()> {
    if let Ok(Fields(fields)) = object(body, "the body") {
        let mut fields = fields.iter();
        return fields
            .try_for_each(|(name, it)| refuse_if_dry_run(name, it.get().trim_matches('"')));
    }
    let text = String::from_utf8_lossy(body);
    text.split(['&', ',']).try_for_each(|field| {
        let (name, value) = field.split_once(['=', ':']).unwrap_or((field, ""));
        refuse_if_dry_run(name, value.trim())
    })
}

fn refuse_if_dry_run(name: &str, value: &str) -> Answer<()> {
    if names::resembles(name, DRY_RUN) && boolean(value) != Some(false) {
        return Err(Problem::usage(
            "this route has no dry run; nothing was changed",
        ));
    }
    Ok(())
}

fn pairs(uri: &Uri) -> Answer<Vec<(String, String)>> {
    let query = extract::Query::try_from_uri(uri);
    Ok(query.map_err(|why| Problem::usage(why.body_text()))?.0)
}

/// Parses a switch in a query. A name without a value turns the switch on.
fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "" | "true" | "1" => Some(true),
        "false" | "0" => Some(false),
        _ => None,
    }
}

/// How the text of a query parameter becomes JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Boolean,
    /// A JSON array, or one string for each time that the parameter is given.
    List,
    Json,
}

impl Kind {
    fn of(schema: &Value) -> Kind {
        let types = &schema["type"];
        match types.get(0).unwrap_or(types).as_str() {
            Some("boolean") => Kind::Boolean,
            Some("array") => Kind::List,
            Some("integer" | "number" | "object") => Kind::Json,
            _ => Kind::Text,
        }
    }
}

/// Collects the inputs of one request.
struct Inputs {
    route: &'static Route,
    known: BTreeMap<String, Kind>,
    path: BTreeMap<String, String>,
    /// The values keep their text, because a key that is given as JSON is compared byte by byte.
    given: BTreeMap<String, Box<RawValue>>,
}

impl Inputs {
    fn of<T: JsonSchema>(route: &'static Route) -> Inputs {
        let schema = T::json_schema(&mut SchemaGenerator::default()).to_value();
        let fields = schema["properties"].as_object().into_iter().flatten();
        let fields = fields.map(|(name, schema)| (name.clone(), Kind::of(schema)));
        let keys = (route.keys)().into_iter().map(|key| (key, Kind::Text));
        let dry_run = (DRY_RUN.to_owned(), Kind::Boolean);
        Inputs {
            route,
            known: fields.chain(keys).chain([dry_run]).collect(),
            path: BTreeMap::new(),
            given: BTreeMap::new(),
        }
    }

    fn read_body(&mut self, body: &[u8]) -> Answer<()> {
        let is_declared = self.route.body.is_some();
        let body = body.trim_ascii();
        if body.is_empty() {
            return Ok(());
        }
        let fields = match object(body, "the body") {
            Ok(Fields(fields)) => fields,
            Err(problem) if is_declared || self.mentions_an_input(body) => return Err(problem),
            Err(_) => return Ok(()),
        };
        for (name, value) in fields {
            let text = serde_json::from_str(value.get());
            let text: String = text.unwrap_or_else(|_| value.get().to_owned());
            if self.takes(&name, &text, is_declared)? {
                self.give(name, value)?;
            }
        }
        Ok(())
    }

    /// Whether text that is not a JSON object, such as a form, may be meant to set an input.
    fn mentions_an_input(&self, body: &[u8]) -> bool {
        let text = String::from_utf8_lossy(body);
        let mut words = text.split(|it: char| !it.is_alphanumeric() && !"_-.".contains(it));
        words.any(|word| self.known.keys().any(|name| names::resembles(word, name)))
    }

    fn read_query(&mut self, uri: &Uri) -> Answer<()> {
        let mut lists = BTreeMap::<String, Vec<String>>::new();
        for (name, text) in pairs(uri)? {
            if !self.takes(&name, &text, self.route.query.is_some())? {
                continue;
            }
            let invalid = |what| Problem::usage(format!("{name} is {text:?}, but must be {what}"));
            let value = match self.known.get(&name).copied().unwrap_or(Kind::Text) {
                Kind::Text => raw(&text)?,
                Kind::Boolean => raw(&boolean(&text).ok_or_else(|| invalid("true or false"))?)?,
                Kind::List if !text.starts_with('[') => {
                    lists.entry(name).or_default().push(text);
                    continue;
                }
                Kind::List | Kind::Json => {
                    RawValue::from_string(text.clone()).map_err(|_| invalid("a number or JSON"))?
                }
            };
            self.give(name, value)?;
        }
        let mut lists = lists.into_iter();
        lists.try_for_each(|(name, list)| self.give(name, raw(&list)?))
    }

    /// Decides whether a name goes to the input's type or is ignored. `is_declared` says whether
    /// the route's row declares inputs for the place where the name was found.
    fn takes(&self, name: &str, text: &str, is_declared: bool) -> Answer<bool> {
        if self.known.contains_key(name) {
            return Ok(true);
        }
        let mut known = self.known.keys().map(String::as_str);
        // Where inputs are declared, the type knows best what is valid.
        let meant = known.find(|it| (!is_declared || *it == DRY_RUN) && names::resembles(name, it));
        if let Some(meant) = meant {
            return Err(Problem::usage(format!(
                "{name} is not an input of this route; did you mean {meant}? Nothing was changed"
            )));
        }
        if self.path.get(name).is_some_and(|in_path| in_path != text) {
            return Err(conflict(name));
        }
        Ok(is_declared)
    }

    fn give(&mut self, name: String, value: Box<RawValue>) -> Answer<()> {
        let Some(earlier) = self.given.get(&name) else {
            self.given.insert(name, value);
            return Ok(());
        };
        // A setting may be a string or a number, and a query has only strings.
        let [one, other] = [earlier, &value].map(|raw| match serde_json::from_str(raw.get()) {
            Ok(Value::String(text)) => text,
            Ok(value) => value.to_string(),
            Err(_) => raw.get().to_owned(),
        });
        if one == other {
            Ok(())
        } else {
            Err(conflict(&name))
        }
    }

    fn finish<T: DeserializeOwned>(mut self) -> Answer<Change<T>> {
        let dry_run = match self.given.remove(DRY_RUN) {
            Some(value) => serde_json::from_str(value.get())
                .map_err(|_| Problem::usage("dry_run must be true or false"))?,
            None => false,
        };
        let merged = raw(&self.given)?;
        let inputs = serde_json::from_str(merged.get()).map_err(|why| {
            // The position refers to the merged inputs, which the caller has never seen.
            let why = why.to_string();
            let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
            Problem::usage(format!("the request is invalid: {why}"))
        })?;
        Ok(Change(inputs, DryRun(dry_run)))
    }
}

fn raw(value: &impl Serialize) -> Answer<Box<RawValue>> {
    to_raw_value(value).map_err(|_| Problem::internal())
}

fn conflict(name: &str) -> Problem {
    Problem::usage(format!(
        "{name} is given twice with different values; nothing was changed"
    ))
}

/// The fields of a JSON object, including repeated ones.
struct Fields(Vec<(String, Box<RawValue>)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Fields, D::Error> {
        deserializer.deserialize_map(Fields(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Fields {
    type Value = Fields;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Fields, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests;
