//! Tests of JSON Schema: valid and invalid schemas, records, large inputs, and random schemas whose
//! compatibility results boon checks. In those tests boon reads the schemas as written, not our
//! graph of them.

use boon::{ErrorKind, ValidationError};
use ottla_schema::{Format, Referenced, Schema};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const DRAFTS: [&str; 3] = [
    "http://json-schema.org/draft-07/schema#",
    "https://json-schema.org/draft/2019-09/schema",
    "https://json-schema.org/draft/2020-12/schema",
];

fn parse(schema: &Value) -> Schema {
    Schema::parse(Format::Json, &schema.to_string(), &[]).expect("a schema")
}

fn refusal(text: &str) -> String {
    Schema::parse(Format::Json, text, &[]).err().expect(text).0
}

fn rules(reader: &Value, writer: &Value) -> Vec<&'static str> {
    parse(reader)
        .cannot_read(&parse(writer))
        .iter()
        .map(|one| one.rule)
        .collect()
}

fn link(name: impl std::fmt::Display) -> Value {
    json!({ "$ref": format!("#/$defs/{name}") })
}

#[test]
fn a_schema_keeps_its_order_unless_it_is_normalized() {
    let schema = Schema::parse(
        Format::Json,
        "\u{feff}{ \"type\": \"number\",\r\n \"maximum\": 1.50 }",
        &[],
    )
    .unwrap();
    assert_eq!(schema.canonical(), r#"{"type":"number","maximum":1.50}"#);
    assert_eq!(schema.normalized(), r#"{"maximum":1.50,"type":"number"}"#);
}

#[test]
fn what_is_no_schema_is_refused_with_its_place() {
    for (text, expected) in [
        ("", "not JSON"),
        (r#""string""#, "at #: a schema must be an object"),
        (r#"{"type":"record"}"#, "type: value must be one of"),
        (
            r#"{"properties":{"a":{"minLength":-1}}}"#,
            "#/properties/a: minLength",
        ),
        (
            r#"{"definitions":{"a":{"required":"b"}}}"#,
            "#/definitions/a: required",
        ),
        (r#"{"dependencies":{"a":[1]}}"#, "dependencies/a/0"),
        (r#"{"multipleOf":0}"#, "multipleOf"),
        (r#"{"anyOf":[]}"#, "one or more"),
        (r#"{"pattern":"(a"}"#, "unpaired"),
        (r##"{"$ref":"#/nowhere"}"##, "points at nothing"),
        (r##"{"anyOf":[{"$ref":"#"}]}"##, "refers to itself"),
        (r#"{"$schema":"draft/2020-12","items":[{}]}"#, "prefixItems"),
    ] {
        assert!(
            refusal(text).contains(expected),
            "{text}: {}",
            refusal(text)
        );
    }
}

#[test]
fn a_file_that_a_schema_names_is_not_read() {
    let path = format!("{}/integer.json", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, r#"{"type":"integer"}"#).unwrap();
    for url in [format!("file://{path}"), path] {
        assert!(refusal(&json!({ "$ref": url }).to_string()).contains("is not fetched"));
    }
}

#[test]
fn a_reference_is_found_by_its_name_or_its_id() {
    let text = r#"{"$id":"urn:example:count","type":"integer"}"#;
    for (id, url, name) in [
        ("", "./n.json#", "n.json"),
        ("", "urn:example:count", "n.json"),
        ("urn:example:top", "n.json", "n.json"),
        ("https://example.com/a/top", "n.json", "n.json"),
        ("https://example.com/a/top", "../n", "https://example.com/n"),
        (
            "https://example.com/a/top",
            "/b/n",
            "https://example.com/b/n",
        ),
        ("https://example.com/a/top", "https://example.com/a/n", "n"),
    ] {
        let top = json!({"$id": id, "items": {"$ref": url}}).to_string();
        let schema = Schema::parse(Format::Json, &top, &[Referenced { name, text }]).expect(url);
        assert!(schema.encode("[1]", None).is_ok() && schema.encode("[0.5]", None).is_err());
    }
}

/// Each line has a schema, a valid record and an invalid one.
const HABITS: &str = r##"
{"prefixItems":[{"$ref":"#/$defs/Page[int]"}],"$defs":{"Page[int]":{"type":"integer"}}} [1] ["a"]
{"items":{"$ref":"#/components/a%20b~1c"},"components":{"a b/c":{"type":"null"}}} [null] [1]
{"type":"string","pattern":"^(?!\\.)\\w+$","format":"email"} "a" 1
{"pattern":"^[\\w-.[]+\\/\\d$"} "a-[/1" "é/1"
{"type":"string","not":{"pattern":"^(?=x)"}} "a" 1
{"oneOf":[{"pattern":"^(?=x)"},{"pattern":"^(?!x)"}],"maxLength":1} "a" "ab"
{"patternProperties":{"^(?!x)":{}},"additionalProperties":false,"required":["a"]} {"a":1} {}
{"pattern":"^(?!x)","not":{"const":"b"}} "a" "b"
{"anyOf":[{"not":{}},{"type":"string"}]} "a" 1
{"oneOf":[{"type":"null"},{"type":"integer","connect.type":"int32"}],"connect.index":0} 1 "a"
{"id":"urn:jsonschema:A","type":"object","properties":{"a":{"$ref":"urn:jsonschema:A"}}} {} {"a":1}
{"properties":{"a/~ %é":{"type":"any","required":true}}} {"a/~ %é":1} {}
{"$id":"#root","properties":{"a":{"$id":"#/properties/a","type":"null"}}} {"a":null} {"a":1}
{"minimum":0,"exclusiveMinimum":true,"multipleOf":0.01} 19.99 0
{"$schema":"https://json-schema.org/draft-4/schema","const":1,"required":[],"minimum":0} 2 -1
{"$schema":"http://json-schema.org/draft-2019-09/schema#","unevaluatedItems":false} [] [1]
{"$schema":"http://json-schema.org/schema#","items":[{"const":1}]} [1] [2]
"##;

#[test]
fn the_habits_of_generators_are_understood() {
    for line in HABITS.trim().lines() {
        let row: Vec<Value> = serde_json::Deserializer::from_str(line)
            .into_iter()
            .map(Result::unwrap)
            .collect();
        let schema = parse(&row[0]);
        schema.encode(&row[1].to_string(), None).expect(line);
        let why = schema.encode(&row[2].to_string(), None).expect_err(line);
        assert!(why.0.contains("does not fit"), "{line}: {why}");
    }
}

#[test]
fn a_record_is_checked_on_its_way_in_and_shown_as_it_is() {
    let schema = parse(&json!({"properties": {"a": {"items": {"type": "integer"}}}}));
    assert_eq!(
        schema.encode("{\"z\": 1.10,\n\"a\": [1]}", None).unwrap(),
        br#"{"z":1.10,"a":[1]}"#
    );
    let why = schema.encode(r#"{"a":[1,"x"]}"#, None).unwrap_err().0;
    assert!(
        why.ends_with("at /a/1: want integer, but got string"),
        "{why}"
    );
    assert_eq!(
        schema.decode(b"{\"a\":\n[\"x\"]}").unwrap(),
        r#"{"a":["x"]}"#
    );
    assert!(schema.decode(b"\"\xff\"").is_err() && schema.decode(b"{} x").is_err());
}

#[test]
fn what_cannot_be_decided_says_so() {
    let reasons = parse(&json!({"pattern": "^a"})).cannot_read(&parse(&json!({"pattern": "^ab"})));
    assert!(reasons[0].reason.contains("cannot be decided"));
}

#[test]
fn what_rested_on_a_failed_assumption_is_asked_again() {
    // While x is being compared for `a`, y is assumed compatible. `a` then turns out compatible for
    // another reason, and `b` must not.
    let schema = |leaf: &str, a: Value| {
        let x = json!({"properties": {"y": link("y"), "z": {"type": leaf}}});
        let y = json!({"items": link("top")});
        let defs = json!({"top": {"items": x}, "y": y});
        json!({"properties": {"a": a, "b": link("y")}, "$defs": defs})
    };
    let reader = schema("integer", json!({"anyOf": [link("top"), {"minLength": 0}]}));
    assert_eq!(
        rules(&reader, &schema("number", link("top"))),
        ["TYPE_NARROWED"]
    );
}

fn chain(length: usize, step: fn(Value) -> Value, end: &str) -> Value {
    let mut defs: Value = (0..length)
        .map(|n| (n.to_string(), step(link(n + 1))))
        .collect();
    defs[length.to_string()] = json!({ "type": end });
    json!({"$ref": "#/$defs/0", "$defs": defs})
}

#[test]
fn long_chains_and_doubling_ones_end_on_a_small_stack() {
    let steps: [fn(Value) -> Value; 9] = [
        |next| next,
        |next| json!({"allOf": [next, next]}),
        |next| json!({"anyOf": [next, next]}),
        |next| json!({"not": {"not": next}}),
        |next| json!({"if": true, "then": next}),
        |next| json!({"properties": {"a": next, "b": next}}),
        |next| json!({"additionalProperties": next}),
        |next| json!({"items": next}),
        |next| json!({"contains": next}),
    ];
    let work = move || {
        for (step, length) in steps
            .into_iter()
            .zip([400, 60, 60, 400, 60, 60, 400, 400, 400])
        {
            let [narrow, wide] = ["integer", "number"].map(|end| parse(&chain(length, step, end)));
            assert_eq!(wide.cannot_read(&wide), []);
            assert!((1..=100).contains(&narrow.cannot_read(&wide).len()));
        }
        let encoded = |length, step| {
            parse(&chain(length, step, "null"))
                .encode("1", None)
                .unwrap_err()
                .0
        };
        assert!(encoded(195, steps[0]).contains("want null"));
        assert!(encoded(3000, steps[0]).contains("too many steps"));
        assert!(encoded(60, steps[2]).contains("too many steps"));
        let changed = |step, to| rules(&chain(400, step, to), &chain(400, step, "integer"));
        assert!(changed(steps[5], "number").is_empty());
        assert_eq!(changed(steps[7], "string"), ["TYPE_CHANGED"]);
        assert_eq!(changed(steps[2], "number"), ["SCHEMA_TOO_COMPLEX"]);
    };
    // Callers have a 2 MiB stack and need some of it themselves.
    std::thread::Builder::new()
        .stack_size(3 << 19)
        .spawn(work)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn a_schema_of_a_megabyte_is_compared_and_checks_records() {
    let [narrow, wide] = ["integer", "number"].map(|name| {
        let field = json!({"anyOf": [{"type": "null"}, {"type": name}], "title": "t".repeat(150)});
        let mut fields: Value = (0..5000)
            .map(|n| (format!("f{n}"), field.clone()))
            .collect();
        fields["parent"] = json!({"$ref": "#"});
        parse(&json!({ "properties": fields }))
    });
    assert!(wide.canonical().len() > 1 << 20);
    assert_eq!(wide.cannot_read(&narrow), []);
    assert_eq!(narrow.cannot_read(&wide).len(), 100);
    assert!(
        narrow
            .encode(r#"{"f7":0.5}"#, None)
            .unwrap_err()
            .0
            .contains("/f7")
    );
}

#[test]
fn hundreds_of_kinds_of_event_take_one_more() {
    let events = |count: usize, amount: &str| {
        let properties = |n| json!({"kind": {"const": n}, "amount": {"type": amount}});
        let kind = |n| json!({"type": "object", "properties": properties(n), "required": ["kind"]});
        json!({"oneOf": (0..count).map(kind).collect::<Value>()})
    };
    assert_eq!(
        rules(&events(301, "number"), &events(300, "integer")),
        [""; 0]
    );
    assert_eq!(
        rules(&events(300, "number"), &events(301, "number")),
        ["SUM_TYPE_NARROWED"]
    );
}

/// Generates schemas and documents from so few names and numbers that they often match.
struct Dice {
    rng: StdRng,
    draft: &'static str,
}

impl Dice {
    fn word(&mut self, words: &'static str) -> &'static str {
        words
            .split(' ')
            .collect::<Vec<_>>()
            .choose(&mut self.rng)
            .expect("a word")
    }

    fn name(&mut self) -> &'static str {
        self.word("a b ab")
    }

    fn document(&mut self, depth: usize) -> Value {
        let parts = 0..self.rng.random_range(0..4);
        match self.rng.random_range(0..4) {
            0 if depth > 0 => parts.map(|_| self.document(depth - 1)).collect(),
            1 | 2 if depth > 0 => parts
                .map(|_| (self.word("a b ab c"), self.document(depth - 1)))
                .collect(),
            _ => self
                .word(r#"null true false -1 0 1 2 3 0.5 1.5 "" "a" "b" "ab" "bab" [] {}"#)
                .parse()
                .expect("JSON"),
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        match self.rng.random_range(0..12) {
            0 | 1 => json!(self.rng.random_bool(0.3)),
            n => (0..=n % 3).flat_map(|_| self.keywords(depth)).collect(),
        }
    }

    fn plain_keyword(&mut self, kind: i32, small: i32) -> (&'static str, Value) {
        match kind {
            0..=2 => (
                "type",
                json!(self.word("object array string number integer boolean null")),
            ),
            3 => (
                "type",
                json!([
                    self.word("object string number"),
                    self.word("array integer null")
                ]),
            ),
            4 => ("enum", json!([self.document(0), [small]])),
            // boon applies a const next to a $ref, although draft 7 says to ignore it.
            5 if self.draft == DRAFTS[0] => ("enum", json!([self.document(0)])),
            5 => ("const", self.document(0)),
            6 => (
                self.word("minimum maximum exclusiveMinimum exclusiveMaximum"),
                json!(f64::from(small) / 2.0),
            ),
            7 => (
                self.word("minLength maxLength minItems maxItems minProperties maxProperties"),
                json!(small),
            ),
            8 if small == 0 => ("uniqueItems", json!(true)),
            8 => (
                "multipleOf",
                json!([0.5, 1.0, 1.5, 2.0].choose(&mut self.rng)),
            ),
            9 => ("pattern", json!(self.word("^a b$"))),
            10 => ("required", json!([self.name()])),
            11 => (
                self.word("dependencies dependentRequired"),
                json!({self.name(): [self.name()]}),
            ),
            _ => ("$ref", json!(self.word("# #/definitions/x"))),
        }
    }

    fn keywords(&mut self, depth: usize) -> Vec<(&'static str, Value)> {
        let (small, below) = (self.rng.random_range(0..3), depth.saturating_sub(1));
        let list = |dice: &mut Dice| (0..=small).map(|_| dice.schema(below)).collect();
        vec![
            match self.rng.random_range(0..if depth == 0 { 13 } else { 30 }) {
                kind @ 0..=12 => self.plain_keyword(kind, small),
                13..=15 => (
                    "properties",
                    (0..=small)
                        .map(|_| (self.name(), self.schema(below)))
                        .collect(),
                ),
                16 => (
                    "patternProperties",
                    json!({self.word("^a ^b b$ ^a?b"): self.schema(below)}),
                ),
                17..=19 => (
                    self.word("additionalProperties items not"),
                    self.schema(below),
                ),
                20..=23 => (self.word("allOf anyOf oneOf"), list(self)),
                24 => {
                    return ["if", self.word("then else"), self.word("then else")]
                        .map(|word| (word, self.schema(below)))
                        .into();
                }
                25 if self.draft == DRAFTS[2] => ("prefixItems", list(self)),
                25 => {
                    return vec![
                        ("items", list(self)),
                        ("additionalItems", self.schema(below)),
                    ];
                }
                26 => {
                    return vec![
                        ("contains", self.schema(below)),
                        (self.word("minContains maxContains"), json!(small)),
                    ];
                }
                27 => (
                    "dependentSchemas",
                    json!({self.word("a c"): self.schema(below)}),
                ),
                _ => (
                    self.word(
                        "propertyNames unevaluatedProperties unevaluatedItems additionalProperties",
                    ),
                    self.schema(below),
                ),
            },
        ]
    }

    /// Adds, removes or changes one keyword, at any depth.
    fn change(&mut self, schema: &mut Value) {
        let Some(all) = schema.as_object_mut().filter(|all| !all.is_empty()) else {
            *schema = self.schema(1);
            return;
        };
        let index = self.rng.random_range(0..all.len());
        let word = all.keys().nth(index).expect("a keyword").clone();
        let parts: Vec<_> = match (word.as_str(), &mut all[&word]) {
            ("enum" | "const" | "type" | "required" | "dependencies" | "dependentRequired", _) => {
                vec![]
            }
            (
                "properties" | "patternProperties" | "dependentSchemas" | "definitions",
                Value::Object(map),
            ) => map.values_mut().collect(),
            (_, Value::Array(list)) => list.iter_mut().collect(),
            (_, one) => one.is_object().then_some(one).into_iter().collect(),
        };
        if let Some(part) = parts.into_iter().find(|_| self.rng.random_bool(0.6)) {
            return self.change(part);
        }
        let again = (0..30)
            .flat_map(|_| self.keywords(1))
            .find(|one| one.0 == word);
        match (again, self.rng.random_range(0..3)) {
            (Some((_, value)), 0) => all[&word] = value,
            (_, 1) if word != "definitions" => _ = all.remove(&word),
            _ => all.extend(
                self.keywords(1)
                    .into_iter()
                    .map(|(word, value)| (word.to_owned(), value)),
            ),
        }
    }
}

struct Judged {
    text: Value,
    ours: Schema,
    /// For each document: whether boon accepts it, and whether an object matches two alternatives
    /// of a `oneOf`.
    verdicts: Vec<(bool, bool)>,
}

fn overlaps(error: &ValidationError<'_, '_>) -> bool {
    matches!(error.kind, ErrorKind::OneOf(Some(_))) || error.causes.iter().any(overlaps)
}

fn judged(mut text: Value, draft: &str, documents: &[Value]) -> Option<Judged> {
    text["$schema"] = json!(draft);
    let ours = match Schema::parse(Format::Json, &text.to_string(), &[]) {
        Err(why) if why.0.contains("refers to itself") || why.0.contains("keep one") => {
            return None;
        }
        other => other.expect("a schema"),
    };
    let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
    compiler
        .add_resource("urn:test", text.clone())
        .expect("a URL");
    let root = compiler
        .compile("urn:test", &mut schemas)
        .expect("a schema");
    let verdict = |document: &Value| match schemas.validate(document, root) {
        Ok(()) => (true, false),
        Err(error) => (
            false,
            overlaps(&error) && document.to_string().contains('{'),
        ),
    };
    let verdicts = documents.iter().map(verdict).collect();
    Some(Judged {
        text,
        ours,
        verdicts,
    })
}

/// Set `SEEDS=200000` to run more seeds.
#[test]
fn a_compatible_reader_takes_every_document_of_the_writer() {
    let seeds = std::env::var("SEEDS").map_or(1500, |count| count.parse().unwrap());
    let dice = |seed: usize| Dice {
        rng: StdRng::seed_from_u64(seed as u64),
        draft: DRAFTS[seed % 3],
    };
    let documents: Vec<_> = (0..400).map(|seed| dice(seed).document(seed % 4)).collect();
    let mut widened = 0;
    for seed in 0..seeds {
        let mut dice = dice(seed);
        let mut old: Value = (0..=seed % 4).flat_map(|_| dice.keywords(2)).collect();
        old["definitions"] = json!({"x": dice.schema(1)});
        let mut new = old.clone();
        (0..=seed % 5 / 2).for_each(|_| dice.change(&mut new));
        let [Some(old), Some(new)] = [old, new].map(|text| judged(text, dice.draft, &documents))
        else {
            continue;
        };
        // Skip the cases in which the manual says that records are validated differently.
        let has = |word| old.text.to_string().contains(word);
        let exact = !has("multipleOf");
        let as_2020 = has("2019-09") && has("contains") && has("unevaluatedItems");
        for (document, (valid, _)) in documents
            .iter()
            .zip(&old.verdicts)
            .skip(seed % 15)
            .step_by(15)
        {
            let taken = old.ours.encode(&document.to_string(), None).is_ok();
            assert!(
                taken == *valid || (taken && !exact) || as_2020,
                "{seed}: {document} in {}",
                old.text
            );
        }
        for (reader, writer) in [(&old, &new), (&new, &old)] {
            if !reader.ours.cannot_read(&writer.ours).is_empty() {
                continue;
            }
            widened += usize::from(reader.verdicts != writer.verdicts);
            for (index, document) in documents.iter().enumerate() {
                let lost = writer.verdicts[index].0 && reader.verdicts[index] == (false, false);
                assert!(
                    !lost,
                    "{seed}: {document}\nwriter {}\nreader {}",
                    writer.text, reader.text
                );
            }
        }
    }
    assert!(
        widened > seeds / 5,
        "only {widened} readers took more than their writers"
    );
}
