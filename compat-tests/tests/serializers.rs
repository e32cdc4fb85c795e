//! The unmodified serializers of four client libraries read each other's records. Each uses the
//! schema registry of a different node, and the topics reject records without a registered schema.

use ottla_testkit::require;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use ottla_compat_tests::cluster::Cluster;
use ottla_testkit::broker::ottla_binary;
use ottla_testkit::process::{cache, root, run_ok};

fn printed(program: impl Into<PathBuf>, arguments: &str) -> Result<String> {
    let mut command = Command::new(program.into());
    command.current_dir(root().join("compat-tests/clients/schemas"));
    command.env("NODE_PATH", cache().join("clients/node/node_modules"));
    Ok(run_ok(command.args(arguments.split(' ')), b"")?.stdout)
}

#[test]
fn serializers_of_every_language_understand_each_other() -> Result<()> {
    require!(
        CURL,
        GO_CLIENTS,
        NODE_CLIENTS,
        NODE,
        PROTO_IMPORTS,
        PYTHON_CLIENTS
    );
    let folder = tempfile::tempdir()?;
    let cluster = Cluster::start(folder.path(), 3)?;
    let bootstrap = format!("127.0.0.1:{}", cluster.settings(1).port);
    let registry = |node| {
        format!(
            "http://127.0.0.1:{}/schema-registry",
            cluster.settings(node).http_port
        )
    };
    let descriptors = folder.path().join("shop.desc").display().to_string();
    printed(
        "protoc",
        &format!("--include_imports -o{descriptors} order.proto refund.proto"),
    )?;
    let at = |node| format!("{bootstrap} {} {descriptors}", registry(node));
    let ottla = |words: &str| printed(ottla_binary()?, &format!("-b {bootstrap} {words}"));
    let with_registry = |words: &str| ottla(&format!("{words} --registry {}", registry(2)));
    let python = |task: &str| {
        let arguments = format!("../serializers.py {} {task}", at(1));
        printed(cache().join("clients/python/bin/python"), &arguments)
    };
    for topic in ["avro", "json", "protobuf", "users", "refunds"] {
        ottla(&format!(
            "topic create {topic} -p 1 -c confluent.value.schema.validation=true"
        ))?;
    }

    python("write")?;
    let order = r#"{"id":7,"customer":{"name":"ottla"}}"#;
    for topic in ["avro", "json", "protobuf"] {
        with_registry(&format!(
            "produce {topic} --value-schema {topic}-value {order}"
        ))?;
    }
    let go = printed(cache().join("clients/go/serializers"), &at(2))?;
    assert_eq!(go, "json python ottla go");
    let all = "avro python ottla node kafkajs\njson python ottla go node kafkajs\n\
               protobuf python ottla node\n";
    assert_eq!(
        printed("node", &format!("../serializers.mjs {}", at(3)))?,
        all
    );
    assert_eq!(python("read")?, all);
    for topic in ["avro", "json", "protobuf"] {
        let versions = printed(
            "curl",
            &format!("-s {}/subjects/{topic}-value/versions", registry(3)),
        )?;
        assert_eq!(
            versions.trim(),
            "[1]",
            "all sent the same schema in their own way"
        );
        let shown = with_registry(&format!("consume {topic} --decode -n 3"))?;
        assert_eq!(
            shown.matches(r#"{"id":7,"customer":{"name":"#).count(),
            3,
            "{shown}"
        );
    }
    let bare = with_registry("consume bare --decode -n 1")?;
    assert_eq!(bare.trim(), order.replace("ottla", "kafkajs"));

    python("evolve")?;
    let users = with_registry("consume users --decode -n 2")?;
    assert_eq!(
        users,
        "{\"name\":\"ann\"}\n{\"name\":\"benedict\",\"age\":30}\n"
    );
    let refund = with_registry("consume refunds --decode -n 1")?;
    assert_eq!(
        refund.trim(),
        r#"{"at":"1970-01-01T00:01:00Z","why":"late"}"#
    );
    Ok(())
}
