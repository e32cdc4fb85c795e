//! The sizes and statistics of files, position deletes, concatenation, and the check of rows.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_rows::{Checker, ColumnStats, Columns, DataFile, Writer, concatenate, position_deletes};
use ottla_rows::{read_position_deletes, read_positions, row_hashes};
use ottla_state::Offsets;
use parquet::file::reader::{FileReader, SerializedFileReader};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::fixture::{Message, Registry, Table, hex, offsets_in, rows_of, value};

fn random_values(count: usize) -> Vec<Message> {
    let mut random = StdRng::seed_from_u64(1);
    Vec::from_iter((0..count).map(|_| value(hex(&random.random::<[u8; 32]>()))))
}

fn stats<'a>(table: &Table, file: &'a DataFile, name: &str) -> &'a ColumnStats {
    let fields = table.columns.iceberg_fields();
    let field = fields
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == name);
    let id = &field.unwrap()["id"];
    file.stats.iter().find(|it| *id == it.id).unwrap()
}

#[test]
fn bounds_cover_all_row_groups_in_the_serialization_of_iceberg() {
    let mut table = Table::new();
    // The rows compress well, so the file has many row groups before it is full.
    table.file_bytes = 64 << 10;
    let decimal =
        |precision| json!({"type": "bytes", "logicalType": "decimal", "precision": precision});
    let id = table.avro(json!([
        {"name": "n", "type": ["null", "int"]}, {"name": "small", "type": decimal(9)},
        {"name": "wide", "type": decimal(30)}, {"name": "x", "type": "double"},
        {"name": "nan", "type": "float"}, {"name": "text", "type": "string"},
        {"name": "none", "type": ["null", "long"]},
    ]));
    let row = |n: i32| {
        let nan = if n == 0 { json!("NaN") } else { json!(1) };
        let text = format!("a{}", "ü".repeat(100));
        let row = json!({"n": (n != 5).then_some(n), "small": n, "wide": n, "x": n, "nan": nan,
            "text": text, "none": null});
        table.typed(id, row)
    };
    table.write(&Vec::from_iter((-128..=600).map(row)));
    let [file] = &table.files[..] else {
        panic!("{} files", table.files.len());
    };
    let bounds = |name| {
        let stats = stats(&table, file, name);
        [&stats.lower, &stats.upper].map(|it| it.as_deref().map(hex).unwrap_or_default())
    };
    assert_eq!(bounds("n"), ["0x80ffffff", "0x58020000"]);
    assert_eq!(bounds("small"), ["0x80", "0x0258"]);
    assert_eq!(bounds("wide"), ["0x80", "0x0258"]);
    assert_eq!(bounds("none"), ["", ""]);
    let start = format!("a{}", "ü".repeat(30));
    let texts = ['ü', 'ý'].map(|last| hex(format!("{start}{last}").as_bytes()));
    assert_eq!(bounds("text"), texts);
    let counts = ["n", "none"].map(|name| stats(&table, file, name));
    assert_eq!(
        counts.map(|it| (it.values, it.nulls)),
        [(729, 1), (729, 729)]
    );
    assert_eq!(file.stats.len(), 8, "the headers and the reals have none");
}

#[test]
fn reals_have_no_bounds_that_would_hide_a_nan() {
    let mut table = Table::new();
    let id = table.avro(json!([
        {"name": "x", "type": "double"},
        {"name": "list", "type": {"type": "array", "items": "float"}},
    ]));
    let rows = [json!(1), json!("NaN")].map(|x| table.typed(id, json!({"x": x, "list": [x]})));
    table.write(&rows);
    let written = table.files[0].bytes.clone();
    let merged = concatenate(std::slice::from_ref(&written)).unwrap();
    for bytes in [written, merged.unwrap().bytes] {
        let reader = SerializedFileReader::new(bytes).unwrap();
        let chunks = reader.metadata().row_group(0).columns().iter();
        let bare = chunks.filter(|chunk| chunk.statistics().is_none());
        let names = Vec::from_iter(bare.map(|chunk| chunk.column_path().string()));
        assert_eq!(names, ["x", "list.list.element"]);
    }
}

#[test]
fn files_end_at_their_size_and_concatenate_to_the_same_rows() {
    let mut table = Table::new();
    table.file_bytes = 20_000;
    let mut messages = random_values(3_000);
    messages[7].headers = vec![(b"a".into(), None), (b"b".into(), Some(b"c".into()))];
    table.write(&messages);
    let (_, full) = table.files.split_last().unwrap();
    assert!(full.len() > 3);
    assert!(
        full.iter()
            .all(|it| (20_000..45_000).contains(&it.bytes.len()))
    );

    let mut parts = Vec::from_iter(table.files.iter().map(|file| file.bytes.clone()));
    let whole = concatenate(&parts).unwrap().unwrap();
    assert_eq!(
        rows_of(&whole),
        Vec::from_iter(table.files.iter().flat_map(rows_of))
    );
    assert_eq!(offsets_in(&whole), Vec::from_iter(0..3_000));
    let offsets = stats(&table, &whole, "_kafka_offset");
    assert_eq!(offsets.upper, Some(2_999_i64.to_le_bytes().into()));
    assert_eq!((whole.rows, whole.is_errors), (3_000, false));

    let fetched = Arc::new(AtomicU64::new(0));
    let (counter, bytes) = (Arc::clone(&fetched), whole.bytes.clone());
    let read = move |range: Range<u64>| {
        counter.fetch_add(range.end - range.start, Ordering::Relaxed);
        Ok(bytes.slice(range.start as usize..range.end as usize))
    };
    let size_bytes = whole.bytes.len() as u64;
    read_positions(size_bytes, read, |_, _| {}).unwrap();
    assert!(fetched.load(Ordering::Relaxed) < size_bytes / 5);

    table.write(&[value(*b"\xff")]);
    parts.push(table.files.last().unwrap().bytes.clone());
    assert!(concatenate(&parts).unwrap().is_none());
}

#[test]
fn a_file_lists_its_partitions_and_refuses_records_out_of_order() {
    let mut table = Table::new();
    table.write(&[value("a")]);
    let mut write = |positions: &[(i32, i64)]| {
        let columns = table.columns.clone();
        let mut writer = Writer::new(columns, table.options, &mut table.registry, 1 << 20);
        for (partition, offset) in positions {
            value("a").at(*offset, |record| writer.push(*partition, record))?;
        }
        writer.finish().map(|(files, _)| files)
    };
    let files = write(&[(0, 5), (0, 9), (3, 1)]).unwrap();
    let expected = [
        (0, Offsets::from_iter([5, 9])),
        (3, Offsets::from_iter([1])),
    ];
    assert_eq!(files[0].offsets, expected);
    assert!(write(&[(0, 5), (0, 5)]).is_err());
    assert!(write(&[]).unwrap().is_empty());
}

#[test]
fn position_deletes_are_sorted_and_have_whole_paths_as_bounds() {
    let [a, b] = ["a", "b"].map(|name| format!("s3://bucket/{}/{name}.parquet", "x".repeat(200)));
    let (few, other) = (Offsets::from_iter([7, 2]), Offsets::from_iter([1 << 33]));
    let file = position_deletes(&[(&b, &other), ("c", &Offsets::default()), (&a, &few)]).unwrap();
    let row = |path: &str, position: i64| json!({"file_path": path, "pos": position});
    assert_eq!(rows_of(&file), [row(&a, 2), row(&a, 7), row(&b, 1 << 33)]);
    let paths = &file.stats[0];
    assert_eq!((paths.id, file.stats[1].id), (2_147_483_546, 2_147_483_545));
    assert_eq!(paths.lower.as_deref(), Some(a.as_bytes()));
    assert_eq!(paths.upper.as_deref(), Some(b.as_bytes()));
    assert_eq!(
        read_position_deletes(file.bytes).unwrap(),
        [(a, few), (b, other)]
    );
}

#[test]
fn a_row_matches_no_other_record() {
    let mut table = Table::new();
    let inner =
        json!({"type": "record", "name": "S", "fields": [{"name": "a", "type": ["null", "int"]}]});
    let items = json!({"type": "array", "items": ["null", inner]});
    let lists = json!({"type": "array", "items": ["null", items]});
    let id = table.avro(json!([{"name": "f", "type": ["null", lists]}]));
    let (none, one, two) = (json!({"a": null}), json!({"a": 1}), json!({"a": 2}));
    let values = [
        Value::Null,
        json!([]),
        json!([null]),
        json!([[]]),
        json!([[null]]),
        json!([[none]]),
        json!([[one]]),
        json!([[two]]),
        json!([[one, two]]),
        json!([[two, one]]),
        json!([[one], [two]]),
        json!([[one, null]]),
    ];
    let mut messages = Vec::from(values.map(|it| table.typed(id, json!({"f": it}))));
    messages.extend([value("a"), value("b"), value("a").keyed("k")]);
    messages.push(messages[0].clone().keyed("k"));
    messages.push(Message {
        timestamp: 1,
        ..messages[0].clone()
    });
    table.write(&messages);
    let mut checker = Checker::new(table.columns, table.options, &mut table.registry);
    for file in &table.files {
        let visit = |_, offset, hash| {
            for (index, message) in (0..).zip(&messages) {
                let matches = message.at(offset, |it| checker.matches(0, it, hash, file.is_errors));
                assert_eq!(matches, Ok(Some(index == offset)), "{index} for {offset}");
            }
        };
        row_hashes(file.bytes.clone(), visit).unwrap();
    }
}

#[test]
fn a_row_whose_schema_is_gone_cannot_be_compared() {
    let mut table = Table::new();
    table.options.unwrap_debezium = true;
    let id = table.avro(json!([{"name": "name", "type": "string"}]));
    let typed = table.encoded(id, json!({"name": "abc"}));
    let messages = [value("a"), value("b").keyed(typed.clone()), value(typed)];
    table.write(&messages[..1]);
    let plain = table.columns.clone();
    table.write(&messages[1..]);
    let (mut empty, mut verdicts) = (Registry::default(), Vec::new());
    let mut checker = Checker::new(table.columns, table.options, &mut empty);
    for file in &table.files {
        let visit = |_, offset: i64, hash| {
            let message = &messages[offset as usize];
            verdicts.push(message.at(offset, |it| checker.matches(0, it, hash, false).unwrap()));
        };
        row_hashes(file.bytes.clone(), visit).unwrap();
    }
    assert_eq!(verdicts, [Some(true), None, None]);
    assert_eq!(messages[2].at(2, |it| checker.has_no_row(it)), Ok(None));

    // In a table that has never had a schema, bytes that look like an id excuse no difference.
    let mut checker = Checker::new(plain, table.options, &mut empty);
    for message in &messages {
        let matches = message.at(0, |it| checker.matches(0, it, 0, false));
        assert_eq!(matches, Ok(Some(false)));
    }
}

#[test]
fn a_catalog_that_numbers_a_new_table_gets_the_same_ids() {
    for columns in [Columns::new(), Columns::of_errors()] {
        let fields = columns.iceberg_fields();
        let count = fields.as_array().unwrap().len();
        assert!((0..count).all(|index| fields[index]["id"] == index + 1));
        assert_eq!(fields[3]["type"]["element-id"], count + 1);
        assert_eq!(columns.last_id() as usize, count + 5);
    }
}

#[test]
fn a_damaged_file_causes_no_panic() {
    let mut table = Table::new();
    let mut messages = random_values(20);
    messages[3].headers = vec![(b"a".into(), None), (b"b".into(), Some(b"c".into()))];
    table.write(&messages);
    let deletes = position_deletes(&[("a", &Offsets::from_iter(0..9))]).unwrap();
    let mut random = StdRng::seed_from_u64(2);
    let mut refused = 0;
    for file in [&table.files[0], &deletes] {
        for _ in 0..3_000 {
            let mut bytes = file.bytes.to_vec();
            let place = random.random_range(0..bytes.len());
            match random.random_range(0..20) {
                0 => bytes.truncate(place),
                _ => bytes[place] ^= 1 << random.random_range(0..8),
            }
            let bytes = bytes::Bytes::from(bytes);
            refused += u32::from(row_hashes(bytes.clone(), |_, _, _| {}).is_err());
            let _ = (read_position_deletes(bytes.clone()), concatenate(&[bytes]));
        }
    }
    assert!((3_100..6_000).contains(&refused), "{refused}");
}
