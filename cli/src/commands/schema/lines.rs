//! Pretty-prints schemas, and computes the line diff between two of them.

use std::fmt;

use ottla_schema::Format;
use serde::Deserializer as _;
use serde::de::{MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// A nested value up to this length stays on one line, as most fields do.
const LINE_BYTES: usize = 80;
/// Limits the recursion, because each level parses its part of the text again.
const DEPTH_MAX: usize = 32;
const CONTEXT_LINES: usize = 3;
/// The size limit of the LCS table, in pairs of lines. Above it, everything between the first and
/// the last change is shown as replaced.
const PAIRS_MAX: usize = 16 << 20;

/// Pretty-prints a schema. For JSON, the order of properties and the digits of numbers are
/// preserved.
pub(super) fn pretty_print(format: Format, text: &str) -> String {
    match format {
        Format::Protobuf => format!("{}\n", text.trim_end()),
        Format::Avro | Format::Json => indented(text.trim(), 0) + "\n",
    }
}

fn indented(json: &str, depth: usize) -> String {
    if depth > DEPTH_MAX || (depth > 1 && json.len() <= LINE_BYTES) {
        return json.to_owned();
    }
    let members = match serde_json::from_str::<Vec<&RawValue>>(json) {
        Ok(items) => items
            .into_iter()
            .map(|item| (String::new(), item))
            .collect(),
        Err(_) => serde_json::Deserializer::from_str(json)
            .deserialize_map(Members)
            .unwrap_or_default(),
    };
    if members.is_empty() {
        return json.to_owned();
    }
    let margin = "  ".repeat(depth);
    let line = |(name, value): (String, &RawValue)| {
        format!("{margin}  {name}{}", indented(value.get(), depth + 1))
    };
    let lines = Vec::from_iter(members.into_iter().map(line)).join(",\n");
    if json.starts_with('[') {
        format!("[\n{lines}\n{margin}]")
    } else {
        format!("{{\n{lines}\n{margin}}}")
    }
}

/// A serde visitor that reads an object's values in order, each with its `"name": ` prefix.
struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut object: M) -> Result<Self::Value, M::Error> {
        let mut members = Vec::new();
        while let Some((name, value)) = object.next_entry()? {
            members.push((format!("{}: ", Value::String(name)), value));
        }
        Ok(members)
    }
}

/// Returns the changed lines, prefixed with `-` or `+`, and a few lines of context. `@@` marks
/// omitted lines.
pub(super) fn difference(old: &str, new: &str) -> Vec<String> {
    let all = marked(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let mut shown = Vec::new();
    let mut last = None;
    for (index, (mark, line)) in all.iter().enumerate() {
        let near = index.saturating_sub(CONTEXT_LINES)..all.len().min(index + CONTEXT_LINES + 1);
        if all[near].iter().any(|(mark, _)| *mark != ' ') {
            if last.replace(index).is_some_and(|last| last + 1 < index) {
                shown.push("@@".to_owned());
            }
            shown.push(format!("{mark}{line}"));
        }
    }
    shown
}

/// Compares lines ignoring a trailing comma, so that appending a field does not mark the previous
/// one as changed.
fn same(old: &str, new: &str) -> bool {
    old.trim_end_matches(',') == new.trim_end_matches(',')
}

/// Marks each line as kept, removed or added, using a longest common subsequence (LCS).
fn marked<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let head = old.iter().zip(new).take_while(|(a, b)| same(a, b)).count();
    let backwards = old[head..].iter().rev().zip(new[head..].iter().rev());
    let tail = backwards.take_while(|(a, b)| same(a, b)).count();
    let mut all = Vec::from_iter(new[..head].iter().map(|line| (' ', *line)));
    let gone = &old[head..old.len() - tail];
    let come = &new[head..new.len() - tail];
    let mut a = 0;
    let mut b = 0;
    if gone.len().saturating_mul(come.len()) <= PAIRS_MAX {
        // `common[a][b]` is the length of the LCS of `gone[a..]` and `come[b..]`.
        let mut common = vec![vec![0_u16; come.len() + 1]; gone.len() + 1];
        for a in (0..gone.len()).rev() {
            for b in (0..come.len()).rev() {
                common[a][b] = if same(gone[a], come[b]) {
                    common[a + 1][b + 1] + 1
                } else {
                    common[a + 1][b].max(common[a][b + 1])
                };
            }
        }
        while a < gone.len() && b < come.len() {
            let (mark, line) = match same(gone[a], come[b]) {
                true => (' ', come[b]),
                false if common[a + 1][b] >= common[a][b + 1] => ('-', gone[a]),
                false => ('+', come[b]),
            };
            all.push((mark, line));
            a += usize::from(mark != '+');
            b += usize::from(mark != '-');
        }
    }
    for (mark, lines) in [
        ('-', &gone[a..]),
        ('+', &come[b..]),
        (' ', &new[new.len() - tail..]),
    ] {
        all.extend(lines.iter().map(|line| (mark, *line)));
    }
    all
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn both_texts_can_be_read_from_their_difference() {
        let mut chance = StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let [old, new] = [(); 2].map(|()| {
                let lines = 0..chance.random_range(0..9);
                Vec::from_iter(lines.map(|_| ["a", "b", "c"][chance.random_range(0..3)]))
            });
            let all = marked(&old, &new);
            let without =
                |mark| Vec::from_iter(all.iter().filter(|one| one.0 != mark).map(|one| one.1));
            assert_eq!((without('+'), without('-')), (old, new));
        }
    }
}
