//! JSON Schema, drafts 4 to 2020-12. `load` turns the texts into one `graph` that is independent of
//! drafts and URLs. `compare` and `validate` operate on that graph.

mod checks;
mod compare;
mod draft;
mod graph;
mod load;
mod pattern;
mod tags;
mod typed;
mod validate;
mod values;

use std::sync::OnceLock;

use serde_json::Value;

use self::graph::Graph;
use self::validate::Validator;
use crate::tags::Visit;
use crate::tree::Tree;
use crate::{Incompatibility, Invalid, Referenced};

pub(crate) struct Json {
    tree: Tree,
    graph: Graph,
    /// Built when the first record is encoded, because a registry holds many schemas and never
    /// encodes with them.
    validator: OnceLock<Result<Validator, String>>,
}

impl Json {
    pub(crate) fn parse(text: &str, referenced: &[Referenced<'_>]) -> Result<Json, Invalid> {
        let tree = Tree::parse(text)?;
        let documents = referenced.iter().map(|one| match value(one.text) {
            Ok(document) => Ok((one.name, document)),
            Err(why) => Err(Invalid(format!("the reference {} is {why}", one.name))),
        });
        let graph = load::load(&value(text)?, &documents.collect::<Result<Vec<_>, _>>()?)?;
        Ok(Json {
            tree,
            graph,
            validator: OnceLock::new(),
        })
    }

    pub(crate) fn canonical(&self) -> String {
        self.tree.to_string()
    }

    pub(crate) fn normalized(&self) -> String {
        self.tree.sorted().to_string()
    }

    pub(crate) fn comparable(&self, normalize: bool) -> String {
        let tree = self.tree.with_numbers(digits_and_exponent);
        if normalize { tree.sorted() } else { tree }.to_string()
    }

    pub(crate) fn record_names(&self) -> Vec<String> {
        Vec::from_iter(
            self.tree
                .get("title")
                .and_then(Tree::as_str)
                .map(str::to_owned),
        )
    }

    pub(crate) fn top_level_fields(&self) -> Vec<String> {
        let properties = self.tree.get("properties").and_then(Tree::as_object);
        properties
            .unwrap_or_default()
            .iter()
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub(crate) fn retag(&self, visit: &mut Visit<'_>) -> Result<String, Invalid> {
        let mut tree = self.tree.clone();
        tags::walk(&mut tree, "", visit)?;
        Ok(tree.to_string())
    }

    pub(crate) fn cannot_read(&self, writer: &Json, is_lenient: bool) -> Vec<Incompatibility> {
        compare::cannot_read(&self.graph, &writer.graph, is_lenient)
    }

    /// Decodes without validating. Serializers are not required to validate, and a user inspecting
    /// a topic wants to see its actual contents.
    pub(crate) fn decode(&self, payload: &[u8]) -> Result<String, Invalid> {
        let text =
            str::from_utf8(payload).map_err(|error| Invalid(format!("not JSON: {error}")))?;
        Ok(Tree::parse(text)?.to_string())
    }

    pub(crate) fn encode(&self, json: &str) -> Result<Vec<u8>, Invalid> {
        let compact = Tree::parse(json)?.to_string();
        let validator = self.validator.get_or_init(|| Validator::new(&self.graph));
        let validator = validator.as_ref().map_err(|why| Invalid(why.clone()))?;
        validator
            .validate(&self.graph, &value(&compact)?)
            .map_err(Invalid)?;
        Ok(compact.into_bytes())
    }
}

fn value(text: &str) -> Result<Value, Invalid> {
    serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|error| Invalid(format!("not JSON: {error}")))
}

/// Normalizes a number as Java's `BigDecimal` does: `1e-2` equals `0.01`, but `1.0` differs from
/// `1`.
fn digits_and_exponent(number: &str) -> String {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let Ok(exponent) = exponent.parse::<i32>() else {
        return number.to_owned();
    };
    let digits = [whole, fraction].concat();
    let digits = digits.trim_start_matches(['-', '0']);
    let sign = if whole.starts_with('-') && !digits.is_empty() {
        "-"
    } else {
        ""
    };
    format!(
        "{sign}{digits:0>1}e{}",
        i64::from(exponent) - fraction.len() as i64
    )
}
