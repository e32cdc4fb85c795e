//! Tests the typed exports of `ottla state dump`, from Confluent's serializers to pyarrow, DuckDB
//! and sqlite3.

use ottla_testkit::dev::Broker;
use ottla_testkit::process::cache;
use ottla_testkit::require;

use crate::free_port;
use crate::shell::Shell;

fn python(environment: &str, script: &str) -> String {
    let python = cache().join("clients").join(environment).join("bin/python");
    format!("{} -B $ROOT/cli/tests/columns/{script}", python.display())
}

#[test]
fn records_of_confluents_serializers_have_the_same_values_in_pyarrow_duckdb_and_sqlite() {
    require!(PYTHON_CLIENTS, TABLE_READERS_PYTHON, SQLITE);
    // The broker advertises its registry only if its HTTP port is configured.
    let folder = tempfile::tempdir().unwrap();
    let broker = Broker::start_with(&folder.path().join("data"), free_port());
    let sh = Shell { broker, folder };
    // The samples have timestamps of 1970, so the first retention check would delete them.
    sh.run("for t in avro proto json empty; do create $t -p 1 -c retention.ms=-1; done");
    sh.run(&python("python", "produce.py"));
    sh.tells(
        0,
        "for t in avro proto json empty; do ottla state dump $t --to parquet:$t.parquet; done",
        "1 record did not fit the columns; avro.errors.parquet has each",
    );
    sh.prints("echo *errors* ottla-*", "avro.errors.parquet ottla-*");
    sh.run(&python("tables/python", "read.py"));

    sh.run("ottla state dump avro --to sqlite:a.db --typed");
    let select = |what: &str| format!("sqlite3 a.db \"SELECT {what} LIMIT 1\"");
    sh.prints(
        &select("key ->> 'n', flag, small + 0, wide, day, clock, moment, hex(data) FROM state"),
        "0|1|-9999999.99|-123456789012345678.0123456789|1969-12-31|23:59:59.999999|\
         2026-03-04T05:06:07.890000Z|00FF",
    );
    sh.prints(
        &select("id, lines, groups FROM state"),
        r#"00112233-4455-6677-8899-aabbccddeeff|[{"sku":"a","sizes":[1,null,3]},null,{"sizes":[]}]|{"x":[{"sku":"b"}],"y":null,"z":[]}"#,
    );
    sh.prints(
        &select("key, value, offsets FROM errors, cut"),
        "stray|garbage|0:4",
    );
    sh.run("ottla state dump proto --to sqlite:p.db --typed --where kind=APP");
    sh.prints(
        "sqlite3 p.db 'SELECT key, big FROM state'",
        "k0|18446744073709551615",
    );
}

#[test]
fn an_export_never_replaces_a_file_and_leaves_none_when_it_fails() {
    let sh = Shell::new();
    sh.run(r"create t -p 1; printf 'a=\0\0\0\0\1x\n' | put t; mkdir out; echo old >out/a.errors");
    let dump = "ottla state dump t --to parquet:out";
    sh.tells(4, &format!("{dump}/a"), "cannot write out/a.errors");
    sh.tells(4, &format!("{dump}/a.errors"), "already exists");
    sh.tells(1, &format!("{dump}/none/a"), "parent directory");
    let closed = format!("--registry http://127.0.0.1:{}", free_port());
    sh.tells(
        1,
        &format!("{dump}/b {closed}"),
        "schema 1 cannot be looked up",
    );
    sh.tells(
        2,
        "ottla state get t a --to parquet:out/b",
        "only `ottla state dump`",
    );
    sh.tells(2, "ottla state dump t --unwrap debezium", "--to");
    sh.prints("ls out; cat out/a.errors", "a.errors\nold");
    sh.tells(
        0,
        &format!("{dump}/b --no-decode {closed}"),
        "wrote 1 row to out/b",
    );
}
