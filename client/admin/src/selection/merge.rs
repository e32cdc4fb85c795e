//! JSON Merge Patch (RFC 7386). Everything but objects is kept as text, so numbers keep their
//! digits.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Limits the recursion, and the work: each level parses its part of a patch again.
const DEPTH_MAX: usize = 64;
const MEMORY_MIB_MAX: usize = 64;
/// The approximate memory of an object and of one of its members, without their texts.
const OBJECT_BYTES: usize = 640;
const MEMBER_BYTES: usize = 128;

enum Node {
    Object(BTreeMap<String, Node>),
    Other(String),
}

pub(super) struct Document {
    root: Node,
    pub(super) size_bytes: usize,
}

impl Default for Document {
    fn default() -> Document {
        Document {
            root: Node::Other(String::new()),
            size_bytes: 0,
        }
    }
}

impl Document {
    pub(super) fn patch(&mut self, patch: &RawValue) -> Result<(), String> {
        self.root.patch(patch, 0, &mut self.size_bytes)
    }

    /// Returns the JSON without white space, with the members of objects sorted by name.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        self.root.write(&mut text);
        text
    }
}

impl Node {
    fn patch(&mut self, patch: &RawValue, depth: usize, size: &mut usize) -> Result<(), String> {
        if !patch.get().starts_with('{') {
            self.replace(Node::Other(compact(patch.get())), size);
        } else if depth == DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} levels of objects"));
        } else {
            let changes: BTreeMap<String, &RawValue> = serde_json::from_str(patch.get())
                .map_err(|why| format!("the name of a field is invalid: {why}"))?;
            if let Node::Other(_) = self {
                self.replace(Node::Object(BTreeMap::new()), size);
            }
            for (name, change) in changes {
                self.patch_member(name, change, depth, size)?;
            }
        }
        if *size > MEMORY_MIB_MAX << 20 {
            return Err(format!(
                "the merged value needs more than {MEMORY_MIB_MAX} MiB of memory"
            ));
        }
        Ok(())
    }

    fn patch_member(
        &mut self,
        name: String,
        change: &RawValue,
        depth: usize,
        size: &mut usize,
    ) -> Result<(), String> {
        let Node::Object(members) = self else {
            return Ok(());
        };
        let own_bytes = MEMBER_BYTES + name.len();
        if change.get() == "null" {
            let removed = members.remove(&name);
            *size -= removed.map_or(0, |member| own_bytes + member.size_bytes());
            return Ok(());
        }
        let member = members.entry(name).or_insert_with(|| {
            *size += own_bytes;
            Node::Other(String::new())
        });
        member.patch(change, depth + 1, size)
    }

    fn replace(&mut self, new: Node, size: &mut usize) {
        *size = *size - self.size_bytes() + new.size_bytes();
        *self = new;
    }

    fn size_bytes(&self) -> usize {
        match self {
            Node::Other(text) => text.len(),
            Node::Object(members) => members.iter().fold(OBJECT_BYTES, |sum, (name, member)| {
                sum + MEMBER_BYTES + name.len() + member.size_bytes()
            }),
        }
    }

    fn write(&self, into: &mut String) {
        match self {
            Node::Other(text) => into.push_str(text),
            Node::Object(members) => {
                into.push('{');
                for (index, (name, member)) in members.iter().enumerate() {
                    into.extend((index > 0).then_some(','));
                    into.push_str(&serde_json::json!(name).to_string());
                    into.push(':');
                    member.write(into);
                }
                into.push('}');
            }
        }
    }
}

/// Removes the white space outside the strings of valid JSON.
fn compact(json: &str) -> String {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut text = json.to_owned();
    text.retain(|letter| {
        is_in_string ^= letter == '"' && !is_escaped;
        is_escaped = letter == '\\' && !is_escaped;
        is_in_string || !letter.is_ascii_whitespace()
    });
    text
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::{Value, json};

    use super::*;

    fn merged(patches: &[&str]) -> Result<String, String> {
        let mut document = Document::default();
        for patch in patches {
            document.patch(serde_json::from_str(patch).unwrap())?;
        }
        Ok(document.text())
    }

    fn any_json(chance: &mut StdRng, depth: u32) -> Value {
        match chance.random_range(0..if depth < 3 { 9 } else { 4 }) {
            0 => Value::Null,
            1 => json!(chance.random_range(0..9)),
            2 => json!(["a \\", " \" b"][chance.random_range(0..2)]),
            3 => json!([{"a": null}, "\\", " "]),
            _ => (0..chance.random_range(0..4))
                .map(|_| {
                    let name = ["a", "b", "\"\n"][chance.random_range(0..3)];
                    (name, any_json(chance, depth + 1))
                })
                .collect(),
        }
    }

    fn plain_merge(target: &mut Value, patch: &Value) {
        let Value::Object(changes) = patch else {
            return *target = patch.clone();
        };
        if !target.is_object() {
            *target = json!({});
        }
        for (name, change) in changes {
            match change {
                Value::Null => drop(target.as_object_mut().unwrap().remove(name)),
                _ => plain_merge(&mut target[name], change),
            }
        }
    }

    #[test]
    fn patches_give_the_same_document_as_a_plain_merge() {
        let chance = &mut StdRng::seed_from_u64(1);
        let mut document = Document::default();
        let mut expected = Value::Null;
        for _ in 0..3_000 {
            let patch = any_json(chance, 0);
            plain_merge(&mut expected, &patch);
            let text = format!(" {patch:#} ");
            document
                .patch(serde_json::from_str(&text).unwrap())
                .unwrap();
            expected.sort_all_objects();
            assert_eq!(document.text(), expected.to_string());
            assert_eq!(document.size_bytes, document.root.size_bytes());
        }
    }

    #[test]
    fn numbers_keep_their_digits_and_depth_and_size_are_limited() {
        let first = r#"{"id":123456789012345678901234567890,"p":[1.10,1e400]}"#;
        assert_eq!(merged(&[first, "{}"]).unwrap(), first);
        let deep = r#"{"a":"#.repeat(5_000) + "1" + &"}".repeat(5_000);
        assert!(merged(&[&deep]).unwrap_err().contains("64 levels"));
        let mut full = Document {
            size_bytes: MEMORY_MIB_MAX << 20,
            ..Document::default()
        };
        let refused = full.patch(serde_json::from_str("{}").unwrap());
        assert!(refused.unwrap_err().contains("64 MiB"));
    }
}
