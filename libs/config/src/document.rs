//! Generates the configuration reference, `docs/reference/config.md`, from `KEYS`. A test checks
//! that the page matches the tables.

use std::fmt::Write as _;

use super::key::{Effect, Key, Rule};
use super::keys::{
    BROKER_KEYS, CLIENT_METRICS_KEYS, GROUP_KEYS, REMOVED_KEYS, REMOVED_TOPIC_KEYS, Removed,
    TOPIC_KEYS, inheriting_topic_key,
};

const INTRODUCTION: &str = "\
# Configuration

A broker reads Kafka's `server.properties`, the environment (`KAFKA_` and the key in upper case,
with `_` for a dot, `__` for an underscore, `___` for a dash) and `--override key=value`; later ones
win. `ottla config check FILE` shows how Ottla treats each line of a file. Every key of Kafka 4.4
is accepted and listed here. Keys that have no effect in Ottla are marked in the column *meaning*.

The column *change* shows whether a key can be changed at run time: `-` no, `broker` per broker,
`cluster` per broker or cluster-wide.
This page is generated from the tables in `libs/config/src/keys/`.
";

/// Returns the whole reference page as Markdown.
pub fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (title, keys) in BROKER_KEYS {
        let title = format!("Broker: {title}");
        section(&mut page, &title, "", keys, update_mode);
    }
    let topic = "These keys are set per topic. A topic that does not set a key uses the value of \
         the broker key.";
    for (title, text, keys) in [
        ("Topic", topic, TOPIC_KEYS),
        ("Group", "Set per group.", GROUP_KEYS),
        (
            "Client metrics",
            "Set per subscription.",
            CLIENT_METRICS_KEYS,
        ),
    ] {
        section(&mut page, title, text, keys, broker_synonyms);
    }
    removed_section(&mut page, "Broker keys that Kafka 4 dropped", REMOVED_KEYS);
    removed_section(
        &mut page,
        "Topic keys that Kafka 4 dropped",
        REMOVED_TOPIC_KEYS,
    );
    page
}

fn section(
    page: &mut String,
    title: &str,
    text: &str,
    keys: &[Key],
    change_column: fn(&Key) -> String,
) {
    let _ = write!(page, "\n## {title}\n\n");
    if !text.is_empty() {
        let _ = write!(page, "{text}\n\n");
    }
    page.push_str("| key | default | values | change or broker key | meaning |\n");
    page.push_str("|---|---|---|---|---|\n");
    for key in keys {
        let change = change_column(key);
        let meaning = meaning_of(key);
        let name = key.name;
        let default = default_of(key);
        let values = values_of(key);
        let _ = writeln!(
            page,
            "| `{name}` | {default} | {values} | {change} | {meaning} |"
        );
    }
}

fn removed_section(page: &mut String, title: &str, keys: &[Removed]) {
    let _ = write!(
        page,
        "\n## {title}\n\nAccepted with a notice and ignored.\n\n"
    );
    page.push_str("| key | what to do |\n|---|---|\n");
    for removed in keys {
        let _ = writeln!(page, "| `{}` | {} |", removed.name, removed.why);
    }
}

fn update_mode(key: &Key) -> String {
    let change = match key.dynamic {
        super::Dynamic::ReadOnly => "-",
        super::Dynamic::PerBroker => "broker",
        super::Dynamic::ClusterWide => "cluster",
    };
    change.to_owned()
}

fn broker_synonyms(key: &Key) -> String {
    if key.synonyms.is_empty() {
        return "-".to_owned();
    }
    format!("`{}`", key.synonyms.join("`, `"))
}

/// Returns why a key has no effect. A broker-wide topic default has no effect if its topic key has
/// none.
pub(super) fn why_ineffective(key: &Key) -> Option<&'static str> {
    if !matches!(key.effect, Effect::TopicDefault) {
        return key.why_without_effect();
    }
    inheriting_topic_key(key.name)?.why_without_effect()
}

fn meaning_of(key: &Key) -> String {
    let meaning = match (why_ineffective(key), key.effect) {
        (Some(why), _) => format!("{} *No effect: {why}.*", key.doc),
        (None, Effect::TopicDefault) => format!("{} Can be overridden per topic.", key.doc),
        (None, _) => key.doc.to_owned(),
    };
    meaning.replace('|', "\\|")
}

fn default_of(key: &Key) -> String {
    match key.default {
        None => "unset".to_owned(),
        Some("") => "empty".to_owned(),
        Some(text) => format!("`{text}`"),
    }
}

fn values_of(key: &Key) -> String {
    let kind = key.key_type.name();
    match key.rule {
        Rule::Any | Rule::Grammar(_) => kind.to_owned(),
        Rule::NotEmpty => format!("{kind}, not empty"),
        Rule::Between(min, i64::MAX) => format!("{kind} from {min}"),
        Rule::Between(min, max) => format!("{kind} from {min} to {max}"),
        Rule::BetweenDoubles(min, max) => format!("{kind} from {min} to {max}"),
        Rule::OneOf(words) | Rule::OneOfInAnyCase(words) => words.join(", "),
        Rule::EachOf(words) => format!("list of {}", words.join(", ")),
    }
}
