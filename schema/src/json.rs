//! JSON Schema, drafts 4 to 2020-12. `load` turns the texts into one `graph`, in which drafts and
//! URLs no longer matter; `compare` and `validate` work on that.

mod checks;
mod compare;
mod draft;
mod graph;
mod load;
mod pattern;
mod validate;
mod values;

use std::sync::OnceLock;

use serde_json::Value;

use self::graph::Graph;
use self::validate::Validator;
use crate::tree::Tree;
use crate::{Incompatibility, Invalid, Referenced};

pub(crate) struct Json {
    tree: Tree,
    graph: Graph,
    /// Made for the first record: a registry holds many schemas and encodes with none.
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

    pub(crate) fn cannot_read(&self, writer: &Json) -> Vec<Incompatibility> {
        compare::cannot_read(&self.graph, &writer.graph)
    }

    /// Does not validate: serializers need not, and whoever looks at a topic wants to see what is
    /// in it.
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
