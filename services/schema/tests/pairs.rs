//! Runs the tables in `pairs/`, which list two schemas, whether each can read the other's data, and
//! why.
//!
//! A pair is a paragraph of one-line fields: `# the reason`, `old: SCHEMA`, `new: SCHEMA`, any
//! number of `old-ref NAME: SCHEMA` and `new-ref NAME: SCHEMA`, then `backward:` (new reads old)
//! and `forward:`. Each of the last two is `ok` or `RULE at PATH`, which must be among the reported
//! reasons. A paragraph that has only comments is a heading. `scripts/compare-schemas` reads the
//! same files.

use std::collections::HashSet;

use ottla_schema::{Format, Referenced, Schema};

struct Pair<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Pair<'a> {
    fn read(paragraph: &'a str) -> Result<Pair<'a>, String> {
        if !paragraph.starts_with("# ") {
            return Err("no reason is given".to_owned());
        }
        let known = |key: &str| {
            let word = key.split(' ').next().unwrap_or(key);
            ["old", "new", "old-ref", "new-ref", "backward", "forward"].contains(&word)
        };
        let fields = paragraph
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(|line| {
                let field = line.split_once(": ").filter(|(key, _)| known(key));
                field.ok_or_else(|| format!("no field: {line}"))
            });
        fields.collect::<Result<_, _>>().map(Pair)
    }

    fn field(&self, name: &str) -> Result<&'a str, String> {
        match self
            .0
            .iter()
            .filter(|(key, _)| *key == name)
            .collect::<Vec<_>>()[..]
        {
            [(_, value)] => Ok(value),
            _ => Err(format!("`{name}` must stand once")),
        }
    }

    /// Parses the schema in three forms: as written, as stored, and normalized.
    fn forms(&self, format: Format, side: &str) -> Result<[Schema; 3], String> {
        let prefix = format!("{side}-ref ");
        let referenced: Vec<_> = (self.0.iter())
            .filter_map(|(key, text)| {
                Some(Referenced {
                    name: key.strip_prefix(&prefix)?,
                    text,
                })
            })
            .collect();
        let parse = |text: &str| {
            Schema::parse(format, text, &referenced).map_err(|e| format!("{side}: {e}: {text}"))
        };
        let written = parse(self.field(side)?)?;
        let (stored, normalized) = (parse(&written.canonical())?, parse(&written.normalized())?);
        if stored.canonical() != written.canonical() {
            return Err(format!("{side} changes when it is stored twice"));
        }
        if normalized.normalized() != written.normalized() {
            return Err(format!("{side} changes when it is normalized twice"));
        }
        match stored.cannot_read(&written).first() {
            Some(reason) => Err(format!("{side} cannot read itself: {reason}")),
            None => Ok([written, stored, normalized]),
        }
    }

    fn check(&self, format: Format) -> Result<(), String> {
        let (old, new) = (self.forms(format, "old")?, self.forms(format, "new")?);
        for (direction, readers, writers) in [("backward", &new, &old), ("forward", &old, &new)] {
            let expected = self.field(direction)?;
            let reasons = readers[0].cannot_read(&writers[0]);
            let found: Vec<_> = reasons
                .iter()
                .map(|r| format!("{} at {}", r.rule, r.path))
                .collect();
            if !(found.iter().any(|one| one == expected) || found.is_empty() && expected == "ok") {
                return Err(format!("{direction}: expected {expected}, found {found:?}"));
            }
            let mut forms = readers.iter().zip(writers);
            if forms
                .any(|(reader, writer)| reader.cannot_read(writer).is_empty() != found.is_empty())
            {
                return Err(format!(
                    "{direction}: another verdict once stored or normalized"
                ));
            }
        }
        Ok(())
    }
}

fn check_table(format: Format) {
    let file = format!("tests/pairs/{}.txt", format.name().to_lowercase());
    let table = std::fs::read_to_string(&file)
        .expect(&file)
        .replace("\r\n", "\n");
    let (mut seen, mut failures) = (HashSet::new(), Vec::new());
    for paragraph in table.split("\n\n").map(str::trim) {
        if paragraph.lines().all(|line| line.starts_with('#')) {
            continue;
        }
        let checked = Pair::read(paragraph).and_then(|pair| match seen.insert(pair.0.clone()) {
            true => pair.check(format),
            false => Err("the table has this pair already".to_owned()),
        });
        failures.extend(checked.err().map(|why| format!("{paragraph}\n=> {why}")));
    }
    assert!(
        failures.is_empty(),
        "{} in {file}:\n\n{}",
        failures.len(),
        failures.join("\n\n")
    );
    assert!(seen.len() >= 110, "{file} has only {} pairs", seen.len());
}

#[test]
fn pairs_of_avro_get_their_verdicts() {
    check_table(Format::Avro);
}

#[test]
fn pairs_of_json_schema_get_their_verdicts() {
    check_table(Format::Json);
}

#[test]
fn pairs_of_protobuf_get_their_verdicts() {
    check_table(Format::Protobuf);
}
