//! Tests of the `_schemas` topic: the records that we write, those of other registries, and the
//! effect of compaction on both.

use std::collections::{BTreeMap, HashSet};

use ottla_protocol::schema_id::SchemaId;
use ottla_registry::bodies::Deleted;
use ottla_registry::commands::{DeleteConfig, DeleteContext, DeleteMode};
use rand::prelude::*;

use super::*;

const SUBJECTS: [&str; 4] = ["R", "s", ":.c:R", ":.c:s"];

impl Log {
    /// Returns the log as seen after a restart, once compaction has removed the tombstones too.
    fn compacted(&self) -> Log {
        let (mut seen, mut log) = (HashSet::new(), Log::default());
        let last = self
            .records
            .iter()
            .rev()
            .filter(|(key, value)| seen.insert(key) && value.is_some());
        log.append(Vec::from_iter(last.cloned()).into_iter().rev());
        log
    }

    /// Appends a record as another registry would. The key's properties are sorted, which differs
    /// from our order.
    fn foreign(&mut self, key: Value, value: Value) {
        self.append([(key.to_string().into(), Some(value.to_string().into()))]);
    }

    fn foreign_schema(&mut self, subject: &str, id: i32, schema: &Value, mut value: Value) {
        (value["id"], value["schema"]) = (id.into(), format!("{schema:#}").into());
        self.foreign(
            json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 0}),
            value,
        );
    }

    fn answers(&self) -> Value {
        let view = self.view();
        let of_subjects = SUBJECTS.map(Some).map(|name| {
            let ids = (0..=view.max_id(name)).map(|id| {
                view.by_id(id, name)
                    .map(|one| (view.ids_of_guid(&one.guid.unwrap().to_string()), one))
            });
            json!([
                view.config(name, false),
                view.mode(name, false),
                Vec::from_iter(ids)
            ])
        });
        json!([
            view.schemas(Some(":*:"), &Default::default(), Deleted::With, false),
            view.contexts(),
            of_subjects
        ])
    }
}

#[test]
fn keys_are_spelled_as_confluents_registry_spells_them() {
    let mut log = Log::default();
    log.set("", json!({"compatibility": "full"}));
    log.mode("é\"😀", Mode::ReadOnly, false).unwrap();
    log.add(":.c:s", &json!("int"), PLAIN).unwrap();
    let guid = log.view().by_id(1, Some(":.c:")).unwrap().guid.unwrap();
    assert_eq!(
        guid.simple().to_string(),
        "ef524ea1b91e73173d938ade36c1db32",
        "md5sum of the text"
    );
    log.delete(":.c:s", false).unwrap();
    log.delete(":.c:s", true).unwrap();
    let parts = log
        .records
        .iter()
        .flat_map(|(key, value)| [key, value.as_deref().unwrap_or(b"-")]);
    let expected = r#"
        {"keytype":"CONFIG","magic":0} {"compatibilityLevel":"FULL"}
        {"keytype":"MODE","subject":"é\"\uD83D\uDE00","magic":0}
            {"mode":"READONLY","subject":"é\"😀"}
        {"keytype":"CONTEXT","tenant":"default","context":".c","magic":0}
            {"context":".c","tenant":"default"}
        {"keytype":"SCHEMA","subject":":.c:s","version":1,"magic":1}
            {"deleted":false,"id":1,"schema":"\"int\"","subject":":.c:s","version":1}
        {"keytype":"DELETE_SUBJECT","subject":":.c:s","magic":0} {"subject":":.c:s","version":1}
        {"keytype":"NOOP","maxIdOf":".c","magic":0} {"id":1}
        {"keytype":"SCHEMA","subject":":.c:s","version":1,"magic":1} -"#;
    assert_eq!(
        Vec::from_iter(parts.map(String::from_utf8_lossy)),
        Vec::from_iter(expected.split_whitespace())
    );
}

#[test]
fn what_others_wrote_keeps_its_ids_and_stays_deleted() {
    let mut log = Log::default();
    log.foreign_schema("s", 41, &numbered(1), json!({"references": null}));
    log.foreign_schema("odd", 3, &json!("unparsable"), PLAIN);
    for (node, level) in [(0, "FULL"), (1, "NONE")] {
        let key = json!({"keytype": "CONFIG", "subject": null, "seq": 2, "node": node});
        log.foreign(key, json!({"compatibilityLevel": level}));
    }
    assert_eq!(log.add("s", &numbered(1), PLAIN), Ok((41, 1)));
    assert_eq!(log.add("t", &numbered(1), PLAIN), Ok((41, 1)));
    assert_eq!(log.add("odd", &json!("unparsable"), PLAIN), Ok((3, 1)));
    assert_eq!(log.add("odd", &json!("int"), PLAIN), Err(409));
    let config = log.run(DeleteConfig { subject: None }).unwrap();
    assert_eq!(config.compatibility_level, Some(Level::Full));
    log.foreign(
        json!({"keytype": "DELETE_SUBJECT", "subject": "odd"}),
        json!({}),
    );
    log.foreign(
        json!({"keytype": "CLEAR_SUBJECT", "subject": "odd"}),
        json!({}),
    );
    for subject in ["s", "t"] {
        log.delete(subject, false).unwrap();
        log.delete(subject, true).unwrap();
    }
    let mut log = log.compacted();
    assert_eq!(log.view().subjects(None, Deleted::With), [""; 0]);
    assert_eq!(
        log.view().config(None, false).unwrap().compatibility_level,
        Some(Level::Backward)
    );
    assert_eq!(log.add("s", &numbered(2), PLAIN), Ok((42, 1)));
}

#[test]
fn a_cycle_and_an_endless_chain_of_references_are_refused() {
    let mut log = Log::default();
    log.foreign_schema("A", 5001, &record("A", "B"), refers("B", 1));
    log.foreign_schema("B", 5002, &record("B", "A"), refers("A", 1));
    log.foreign_schema("T1", 1, &record("T1", "int"), PLAIN);
    for id in 2..=2000 {
        let (name, before) = (format!("T{id}"), format!("T{}", id - 1));
        log.foreign_schema(&name, id, &record(&name, &*before), refers(&before, 1));
    }
    let refusal = |id| {
        log.view()
            .schema(SchemaId::Number(id))
            .err()
            .map(|error| error.message)
    };
    assert_eq!(refusal(50), None);
    assert!(refusal(2000).unwrap().contains("more than 1000"));
    assert!(refusal(5001).unwrap().contains("cycle"));
}

/// Runs a random command, many of which are rejected. Returns the id if it was a registration.
fn do_anything(log: &mut Log, subject: &str, rng: &mut StdRng) -> Option<i32> {
    let (number, named) = (rng.random_range(1..6), Some(subject.to_owned()));
    match rng.random_range(0..16) {
        0..4 => return Some(log.add(subject, &numbered(number), PLAIN).ok()?.0),
        4 => {
            return Some(
                log.add(subject, &record("O", "R"), refers("R", number))
                    .ok()?
                    .0,
            );
        }
        5 => {
            log.mode(subject, Mode::Import, rng.random()).ok()?;
            let at = json!({"id": log.view().max_id(Some(subject)) + 2, "version": number});
            return Some(log.add(subject, &numbered(number), at).ok()?.0);
        }
        6..9 => _ = log.delete(subject, rng.random()),
        9..11 => _ = log.delete_one(subject, number, rng.random()),
        11 => log.set(subject, json!({"compatibility": "NONE"})),
        12 => log.foreign(json!({"keytype": "CONFIG", "subject": subject}), json!({})),
        13 => _ = log.run(DeleteConfig { subject: named }),
        14 => {
            _ = log.run(DeleteMode {
                subject: named,
                recursive: false,
            })
        }
        _ => {
            _ = log.run(DeleteContext {
                context: "c".into(),
            })
        }
    }
    None
}

#[test]
fn compaction_and_records_that_come_twice_change_no_answer_and_free_no_id() {
    for seed in 0..40 {
        let (mut rng, mut log) = (StdRng::seed_from_u64(seed), Log::default());
        let mut meanings = BTreeMap::new();
        for step in 1..=150 {
            let subject = *SUBJECTS.choose(&mut rng).unwrap();
            if let Some(id) = do_anything(&mut log, subject, &mut rng) {
                let now = log.view().by_id(id, Some(subject)).unwrap().guid;
                assert_eq!(
                    *meanings
                        .entry((subject.starts_with(':'), id))
                        .or_insert(now),
                    now,
                    "seed {seed}"
                );
            }
            if step % 15 == 0 {
                let before = log.answers();
                let again = log.records[rng.random_range(0..=log.records.len())..].to_vec();
                log.append(again);
                assert_eq!(log.answers(), before, "seed {seed}, twice");
                log = log.compacted();
                assert_eq!(log.answers(), before, "seed {seed}, compacted");
            }
        }
        assert!(meanings.len() > 3, "seed {seed} did next to nothing");
    }
}
