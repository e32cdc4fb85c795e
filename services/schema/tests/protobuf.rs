//! Tests of Protobuf through the crate's public API. The printer is checked against protoc.
//! Compatibility results for pairs of schemas are tested in `pairs.rs`.

use ottla_testkit::require;
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree;
use proptest::test_runner::{RngSeed, TestRunner};
use prost_reflect::prost::Message;
use prost_reflect::prost::encoding::bytes;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{DescriptorPool, DynamicMessage, FileDescriptor};

use ottla_schema::{Format, Invalid, Referenced, Schema};

fn parse(text: &str, referenced: &[(&str, &str)]) -> Result<Schema, Invalid> {
    let referenced: Vec<_> = referenced
        .iter()
        .map(|(name, text)| Referenced { name, text })
        .collect();
    Schema::parse(Format::Protobuf, text, &referenced)
}

fn proto3(body: &str) -> Schema {
    parse(&format!("syntax = 'proto3'; {body}"), &[]).expect("a schema")
}

fn serialized(schema: &Schema) -> Vec<u8> {
    BASE64_STANDARD
        .decode(schema.formatted("serialized").expect("that form"))
        .expect("base64")
}

fn descriptor(schema: &Schema) -> FileDescriptorProto {
    FileDescriptorProto::decode(&*serialized(schema)).expect("a descriptor")
}

#[track_caller]
fn refused<T>(result: Result<T, Invalid>, words: &str) {
    let why = result.err().map(|why| why.0).unwrap_or_default();
    assert!(why.contains(words), "{why:?} lacks {words:?}");
}

fn lines(count: usize, line: impl Fn(usize) -> String) -> String {
    (1..=count).map(line).collect()
}

const CUSTOM: &str = "syntax = 'proto2'; package o; import 'google/protobuf/descriptor.proto';
    message V { optional V v = 1; map<string, int32> m = 2; repeated double d = 3;
        optional bytes b = 4; optional group G = 5 { optional E e = 1; } extensions 9; }
    enum E { X = 1; Y = 2; }
    extend V { optional sint64 more = 9; }
    extend google.protobuf.FileOptions { repeated string file = 5000; }
    extend google.protobuf.MessageOptions { optional V whole = 5000; }
    extend google.protobuf.FieldOptions { optional V field = 5000; }
    extend google.protobuf.OneofOptions { optional bool choice = 5000; }
    extend google.protobuf.EnumValueOptions { optional float value = 5000; }
    extend google.protobuf.MethodOptions { optional E method = 5000; }
    extend google.protobuf.ExtensionRangeOptions { optional int32 range = 5000; }";

/// Templates for the statements of a message. `@` is replaced by a unique number, `$` by a body,
/// `%` by a string, and `~` by a float.
const OF_BOTH: &[&str] = &[
    "optional sint64 f_@ = @ [deprecated = true, json_name = 'j@'];",
    "repeated fixed32 f_@_x = @ [packed = false];",
    "optional Top f@ = @ [(o.field).v.b = %, (o.field).(o.more) = -@];",
    "repeated o.V f@ = @ [(o.field) = { d: [~, -inf] G { e: Y } // why\n b: % }];",
    "map<string, Top> m_a@ = @;",
    "map<int64, bytes> m@ = @;",
    "message N@ { $ }",
    "message N@ { option (o.whole) = { m { key: % value: 1 } m { key: 'k' value: 2 } }; $ }",
    "message N@ { message o {} optional bool f = 1 [(.o.field) = {}]; }",
    "oneof c@ { option (o.choice) = false; bool a@ = @1; Top b@ = @; }",
    "enum E@ { option allow_alias = true; A@ = 0; B@ = 5 [(o.value) = 0.1]; C@ = -1; D@ = 5;
        reserved 9 to max, -4 to -2; reserved 'Z'; } optional E@ f@ = @;",
    "reserved @1 to @4, @; reserved 'r@';",
];
const OF_PROTO3: &[&str] = &["string f@ = @;", "Top f@ = @;"];
const OF_PROTO2: &[&str] = &[
    "required string f@ = @ [default = %];",
    "optional bytes f@ = @ [default = % '\\377'];",
    "optional double f@ = @ [default = ~]; optional float g@ = @1 [default = -inf];",
    "optional o.E f@ = @ [default = Y]; optional int64 g@ = @1 [default = -0x8000000000000000];",
    "repeated group G@ = @ [deprecated = true] { $ }",
    "oneof c@ { group G@ = @1 { $ } group H@ = @ {} }",
    "extensions @5, @1 to @4, @ to @ [(o.range) = @];",
    "extend Top { optional group G@ = @1 { $ } repeated int32 x@ = @; }",
];

fn files() -> impl Strategy<Value = String> {
    (2..=3).prop_flat_map(|syntax| {
        let statements = [OF_BOTH, if syntax == 2 { OF_PROTO2 } else { OF_PROTO3 }].concat();
        let step = (
            select(statements),
            "[\0-\x7fé€😀]{0,6}",
            prop::num::f64::NORMAL,
            any::<Index>(),
        );
        prop::collection::vec(step, 0..30).prop_map(move |steps| {
            let top = if syntax == 2 {
                "extensions 1 to max;"
            } else {
                ""
            };
            let mut file = format!(
                "syntax = 'proto{syntax}'; package PACKAGE; import public 'o.proto';
                option (o.file) = 'b'; option optimize_for = SPEED; option (o.file) = 'a';
                message Z {{ $ }} message Top {{ {top} }}
                service S {{ rpc B(stream Z) returns (Top);
                    rpc A(Z) returns (stream Z) {{ option (o.method) = X; }} }}"
            );
            for (count, (statement, text, float, place)) in steps.into_iter().enumerate() {
                let text: String = text.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
                let statement = statement
                    .replace('@', &(100 + count * 37 % 101).to_string())
                    .replace('%', &format!("'{text}'"))
                    .replace('~', &format!("{float:e}"));
                let bodies: Vec<usize> = file.match_indices('$').map(|(at, _)| at).collect();
                file.insert_str(*place.get(&bodies), &statement);
            }
            file.replace('$', "")
        })
    })
}

fn protoc(folder: &Path, texts: &[String]) -> Vec<FileDescriptor> {
    let write = |name: &str, bytes: &[u8]| std::fs::write(folder.join(name), bytes).expect(name);
    let names: Vec<_> = (0..texts.len()).map(|at| format!("{at}.proto")).collect();
    names
        .iter()
        .zip(texts)
        .for_each(|(name, text)| write(name, text.as_bytes()));
    write("o.proto", CUSTOM.as_bytes());
    // Not every protoc installation includes the well-known files.
    write("known", &DescriptorPool::global().encode_to_vec());
    let flags = [
        "-I.",
        "--descriptor_set_in=known",
        "--include_imports",
        "-oset",
    ];
    let run = Command::new("protoc")
        .current_dir(folder)
        .args(flags)
        .args(&names)
        .output()
        .expect("protoc");
    assert!(
        run.status.success(),
        "{}",
        String::from_utf8_lossy(&run.stderr)
    );
    let pool = DescriptorPool::decode(&*std::fs::read(folder.join("set")).expect("a set"))
        .expect("a pool");
    names
        .iter()
        .map(|name| pool.get_file_by_name(name).expect(name))
        .collect()
}

#[test]
fn protoc_makes_the_same_of_a_file_and_of_its_print_and_its_descriptor_prints_alike() {
    require!(PROTO_IMPORTS);
    let (folder, mut runner) = (tempfile::tempdir().unwrap(), TestRunner::deterministic());
    let mut file = || files().new_tree(&mut runner).unwrap().current();
    let texts: Vec<_> = (0..40)
        .map(|at| file().replace("PACKAGE", &format!("p{at}")))
        .collect();
    let print = |text: &String| parse(text, &[("o.proto", CUSTOM)]).expect(text).canonical();
    let prints: Vec<_> = texts.iter().map(print).collect();
    let (before, after) = (
        protoc(folder.path(), &texts),
        protoc(folder.path(), &prints),
    );
    let kind = before[0]
        .parent_pool()
        .get_message_by_name("google.protobuf.FileDescriptorProto")
        .unwrap();
    let whole = |file: &FileDescriptor| {
        DynamicMessage::decode(kind.clone(), &*file.encode_to_vec()).unwrap()
    };
    let base64 = |file: &FileDescriptor| BASE64_STANDARD.encode(file.encode_to_vec());
    let custom = base64(&before[0].dependencies().next().unwrap());
    for at in 0..texts.len() {
        assert!(
            whole(&before[at]) == whole(&after[at]),
            "{}\n{}",
            texts[at],
            prints[at]
        );
        let sent = parse(&base64(&before[at]), &[("o.proto", &custom)]).unwrap();
        assert_eq!(sent.canonical(), prints[at]);
    }
}

/// Returns an outline that shows which message has which index.
fn outline(messages: &[DescriptorProto]) -> String {
    let one = |one: &DescriptorProto| match one.name() {
        name if name.ends_with("Entry") => "map ".to_owned(),
        name => format!("{name}({}) ", outline(&one.nested_type)),
    };
    messages.iter().map(one).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn each_form_is_stable_and_keeps_the_indexes(text in files()) {
        let read = |text: &str| parse(text, &[("o.proto", CUSTOM)]).unwrap();
        let schema = read(&text);
        for form in [schema.canonical(), schema.formatted("serialized").unwrap()] {
            prop_assert_eq!(read(&form).canonical(), schema.canonical());
        }
        let sorted = read(&schema.normalized());
        prop_assert_eq!(sorted.canonical(), schema.normalized());
        prop_assert_eq!(sorted.normalized(), schema.normalized());
        prop_assert_eq!(sorted.cannot_read(&schema), []);
        let [before, after] = [schema, sorted].map(|one| outline(&descriptor(&one).message_type));
        prop_assert_eq!(before, after);
    }

    #[test]
    fn a_damaged_descriptor_is_refused_for_a_reason_or_is_a_schema(
        text in files(),
        damage in prop::collection::vec((any::<Index>(), 0..7), 8),
    ) {
        let read = |text: &str| parse(text, &[("o.proto", CUSTOM)]);
        let sound = serialized(&read(&text).unwrap());
        for (place, bit) in damage {
            let mut bytes = sound.clone();
            *place.get_mut(&mut bytes) ^= 1u8 << bit;
            match read(&BASE64_STANDARD.encode(bytes)).map(|schema| schema.canonical()) {
                Ok(stored) => prop_assert_eq!(read(&stored).unwrap().canonical(), stored),
                Err(why) => prop_assert!(!why.0.contains("inconsistent"), "the library panicked"),
            }
        }
    }
}

#[test]
fn layout_never_counts_and_the_order_of_fields_only_until_it_is_normalized() {
    let stored =
        "syntax = \"proto3\";\npackage p;\n\nmessage M {\n  .p.M a = 1;\n  bool b = 2;\n}\n";
    let saved = "\u{feff}// é\r\nsyntax='proto3';package p;\r\nmessage M{M a=1;/**/bool b=0x2;}";
    assert_eq!(parse(saved, &[]).unwrap().canonical(), stored);
    let turned = proto3("package p; message M { bool b = 2; M a = 1; }");
    assert_ne!(turned.canonical(), stored);
    assert_eq!(turned.normalized(), stored);
}

#[test]
fn the_spellings_of_javas_serializer_are_understood() {
    let head = "package io.confluent.shop; import 'confluent/meta.proto';";
    let java = proto3(&format!(
        "{head} message M {{ repeated .io.confluent.shop.M.ByIdEntry by_id = 1
            [(confluent.field_meta) = {{\n tags: [\n 'PII'\n ]\n }}];
        message N {{}}
        message ByIdEntry {{ option map_entry = true; string key = 1; N value = 2; }} }}"
    ));
    let plain = proto3(&format!(
        "{head} message M {{ message N {{}}
        map<string, N> by_id = 1 [(.confluent.field_meta).tags = 'PII']; }}"
    ));
    assert_eq!(java.canonical(), plain.canonical());
}

#[test]
fn long_strings_and_comments_may_be_in_any_script() {
    let long = "é語".repeat(50_000);
    let schema = proto3(&format!("// {long}\n option java_package = '{long}';"));
    assert!(schema.canonical().contains(&long));
}

#[test]
fn options_have_no_lists_of_messages_since_protobufjs_reads_none() {
    let schema = proto3(
        "import 'confluent/meta.proto'; option (confluent.file_meta) =
        { params: [{ key: 'k' value: 'v' }] tags: 'a' tags: 'b' rules: [{}, {}] };",
    );
    let value = r#"{params: {key: "k", value: "v"}, tags: ["a", "b"], rules: {}, rules: {}}"#;
    assert!(
        schema
            .canonical()
            .ends_with(&format!("option (confluent.file_meta) = {value};\n"))
    );
}

#[test]
fn imports_are_built_in_or_referenced() {
    let google = "calendar_period color date datetime dayofweek decimal expr fraction interval \
        latlng localized_text money month phone_number postal_address quaternion timeofday";
    let imports: String = google
        .split(' ')
        .map(|name| format!("import 'google/type/{name}.proto';"))
        .collect();
    let file = descriptor(&proto3(&format!(
        "{imports} import 'confluent/types/decimal.proto'; import 'confluent/type/variant.proto';
        import 'google/protobuf/api.proto'; message M {{ confluent.type.Decimal net_sum = 1; }}"
    )));
    let field = &file.message_type[0].field[0];
    assert_eq!((file.name(), file.dependency.len()), ("default", 20));
    assert_eq!(
        (field.type_name(), field.json_name()),
        (".confluent.type.Decimal", "netSum")
    );
    refused(
        parse("import 'Cargo.toml';", &[]),
        "not among the references",
    );
    refused(
        parse("import 'a';", &[("a", "import 'a';")]),
        "in the reference \"a\"",
    );
}

#[test]
fn chains_of_imports_are_followed() {
    let chain = |how: &str, length: usize, body: &str| {
        let mut files = vec![("0".to_owned(), "message A {}".to_owned())];
        files
            .extend((1..=length).map(|at| (at.to_string(), format!("import {how} '{}';", at - 1))));
        let files: Vec<_> = files
            .iter()
            .map(|(name, text)| (&**name, &**text))
            .collect();
        parse(
            &format!("import '{length}'; message M {{ {body} }}"),
            &files,
        )
    };
    chain("", 5000, "").unwrap();
    chain("public", 10, "optional A a = 1;").unwrap();
    refused(chain("public", 60, ""), "import public");
}

#[test]
fn mistakes_and_excesses_are_refused_by_name() {
    let option =
        |rest: String| format!("import 'o.proto'; message M {{ option (o.whole){rest}; }}");
    let numbers = lines(5000, |at| format!("{at},"));
    for (text, words) in [
        (" ", "empty"),
        (
            "message M { repeated string a = 1 [packed = true]; }",
            "cannot be packed",
        ),
        (
            "import 'o.proto'; extend o.V { optional bool again = 9; }",
            "two extensions",
        ),
        (
            &"extend M { optional bool a = 1; }".repeat(2001),
            "2000 extensions",
        ),
        ("nonsense", "neither .proto text nor"),
        ("// new\nedition = '2023';", "editions are not supported"),
        ("message M {\n optional int32 a 1; }", "line 2:19"),
        ("message M {\n\n optional Gone a = 1; }", "line 3:11"),
        (
            "import 'o.proto'; message M { option (o.whole).gone = 1; }",
            "gone",
        ),
        ("import 'ottla/implicit/undeclared.proto';", "reserved"),
        (
            "message M { reserved 'a'; optional bool a = 1; }",
            "is reserved",
        ),
        ("message M { reserved 1 to 5, 5; }", "overlap"),
        (
            "message M { message E { option map_entry = true; } }",
            "map<key, value>",
        ),
        (
            "message M { map<bool, bool> a = 1; repeated AEntry b = 2; }",
            "another field",
        ),
        (&"message M {".repeat(50_000), "levels deep"),
        (
            &option(format!("{} = {{}}", ".v".repeat(50_000))),
            "levels deep",
        ),
        (
            &option(format!("= {{ {} }}", "v <".repeat(50_000))),
            "levels deep",
        ),
        (&format!("message {} {{}}", "M".repeat(600)), "longer than"),
        (
            &format!("message M {{ reserved {numbers} 9999; }}"),
            "more than 1000",
        ),
        (
            &format!("message M {{ extensions {numbers} 0 to 0 [a = '{numbers}']; }}"),
            "share",
        ),
    ] {
        refused(parse(text, &[("o.proto", CUSTOM)]), words);
    }
}

#[test]
fn a_descriptor_is_held_to_the_rules_of_text() {
    let mut file = descriptor(&proto3("message M {}"));
    file.message_type[0].name = Some("A {} message B".to_owned());
    refused(
        parse(&BASE64_STANDARD.encode(file.encode_to_vec()), &[]),
        "is not a valid name",
    );
    file.syntax = Some("editions".to_owned());
    refused(
        parse(&BASE64_STANDARD.encode(file.encode_to_vec()), &[]),
        "editions are not",
    );
}

#[test]
fn a_megabyte_of_chained_messages_is_compared_to_its_end() {
    let link = |at| {
        format!(
            "message M{at} {{ M{0} a = 1 [deprecated = true]; M{0} b = 2; }}",
            at + 1
        )
    };
    let [old, new] = ["bool", "string"].map(|kind| {
        let last = lines(150, |at| format!("{kind} f{at} = {at};"));
        let chain = format!(
            "syntax = 'proto3'; {} message M16001 {{ {last} }}",
            lines(16_000, link)
        );
        parse(
            "import 'c'; message Top { optional M1 a = 1; }",
            &[("c", &chain)],
        )
        .unwrap()
    });
    let reasons = new.cannot_read(&old);
    assert_eq!((reasons.len(), &*reasons[0].path), (100, "/M16001/f1"));
    assert_eq!(
        reasons[0].reason,
        "field 1 is string for the reader, bool for the writer"
    );
}

#[test]
fn indexes_name_the_message_however_maps_are_counted() {
    let schema = proto3(
        "package p; message First { int32 the_id = 1; } message M { map<bool, bool> m = 1;
        message A { int32 a = 1; } message B { int32 b = 2; } }",
    );
    assert_eq!(schema.encode(r#"{"theId":7}"#, None).unwrap(), [0, 8, 7]);
    for name in ["M.A", "p.M.A", ".p.M.A"] {
        assert_eq!(
            schema.encode(r#"{"a":7}"#, Some(name)).unwrap(),
            [4, 2, 2, 8, 7]
        );
    }
    for (record, json) in [
        (&[0, 8, 7][..], r#"{"the_id":7}"#),
        (&[2, 0, 8, 7], r#"{"the_id":7}"#),
        (&[8, 7], r#"{"the_id":7}"#),
        (&[4, 2, 2, 8, 7], r#"{"a":7}"#),
        (&[4, 2, 4, 16, 7], r#"{"b":7}"#),
        (&[4, 2, 0, 8, 7], r#"{"a":7}"#),
        (&[4, 2, 2, 16, 7], r#"{"b":7}"#),
    ] {
        assert_eq!(schema.decode(record).unwrap(), json);
    }
    for record in [&[1][..], &[4, 0], &[254, 255, 255, 255, 15]] {
        refused(schema.decode(record), "does not begin");
    }
    refused(schema.decode(&[2, 4]), "no message at");
    refused(
        schema.decode(&[0, 18, 255, 255, 255, 127]),
        "is not a valid p.First",
    );
    refused(schema.encode("{}", Some("Gone")), "p.M.B");
    refused(schema.encode(r#"{"gone":1}"#, None), "gone");
    refused(schema.encode("{} {}", None), "trailing");
    let strict = parse("message M { required bool a = 1; repeated M m = 2; }", &[]).unwrap();
    refused(
        strict.encode(r#"{"a":true,"m":[{}]}"#, None),
        "M.a is missing",
    );
}

const RICH: &str = "import 'google/protobuf/any.proto'; import 'google/protobuf/struct.proto';
    import 'google/protobuf/timestamp.proto'; enum E { X = 0; Y = 1; }
    message M { M m = 1; google.protobuf.Any any = 2; google.protobuf.Timestamp at = 3;
        google.protobuf.Struct free = 4; map<int32, E> by_id = 5; map<bool, bytes> flags = 6;
        repeated float f = 7; uint64 big = 8; optional string s = 9; }";

#[test]
fn json_comes_back_as_it_went_in() {
    let schema = proto3(RICH);
    for json in [
        r#"{"m":{},"at":"2026-01-02T03:04:05Z","free":{"a":[null,1.5],"b":"é\n","c":{}}}"#,
        r#"{"by_id":{"-1":"X","2":"Y","10":7},"flags":{"false":"","true":"/w=="}}"#,
        r#"{"f":[0.1,"NaN","-Infinity"],"big":"18446744073709551615","s":""}"#,
        r#"{"any":{"@type":"type.googleapis.com/M","big":"1"}}"#,
        r#"{"any":{"@type":"type.googleapis.com/google.protobuf.Value","value":true}}"#,
        &format!("{}{{}}{}", r#"{"m":"#.repeat(99), "}".repeat(99)),
    ] {
        assert_eq!(
            schema.decode(&schema.encode(json, None).unwrap()).unwrap(),
            json
        );
    }
    let foreign = schema.decode(b"\0\x12\x08\x0a\x03t/N\x12\x01\xff").unwrap();
    assert_eq!(foreign, r#"{"any":{"@type":"t/N","value":"/w=="}}"#);
}

#[test]
fn records_without_a_bottom_are_refused() {
    let schema = proto3(RICH);
    let after = |head: &[u8], number, inner: Vec<u8>| {
        let mut all = head.to_vec();
        bytes::encode(number, &inner, &mut all);
        all
    };
    let plain = (0..5000).fold(Vec::new(), |inner, _| after(b"", 1, inner));
    let any = (0..5000).fold(Vec::new(), |inner, _| {
        after(b"", 2, after(b"\x0a\x01M", 2, inner))
    });
    for (record, words) in [
        (plain, "recursion"),
        (any, "levels deep"),
        (vec![0x7b; 99_999], "recursion"),
    ] {
        refused(schema.decode(&[vec![0], record].concat()), words);
    }
    refused(schema.encode(&r#"{"m":"#.repeat(5000), None), "recursion");
}

#[test]
fn json_that_is_too_deep_to_be_decoded_is_not_encoded() {
    let schema = proto3(
        "import 'google/protobuf/struct.proto';
         message N { N n = 1; google.protobuf.Struct free = 2; }",
    );
    let nested = |levels: usize| format!("{}{{}}{}", r#"{"n":"#.repeat(levels), "}".repeat(levels));
    // Each object in a Struct is three messages: a map entry, a Value and a Struct.
    let free = |levels: usize| format!(r#"{{"free":{}}}"#, nested(levels));
    for deepest in [nested(100), free(33)] {
        let record = schema.encode(&deepest, None).unwrap();
        assert_eq!(schema.decode(&record).unwrap(), deepest);
    }
    for too_deep in [nested(101), free(34)] {
        refused(schema.encode(&too_deep, None), "more than 100 levels deep");
    }
}
