//! Which records are wanted, by key and by text. Brokers do not filter: everything is read.

use clap::Args;
use memchr::memmem;
use ottla_cluster_client::record::Record;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Filter {
    /// Only records with exactly this key
    #[arg(short, long)]
    key: Option<String>,
    /// Only records that have this text in their key, their value or the value of a header
    #[arg(short = 'm', long = "match", value_name = "TEXT")]
    text: Option<String>,
}

impl Filter {
    pub(super) fn passes(&self, record: &Record) -> bool {
        let headers = record.headers.iter().map(|(_, value)| value);
        let mut parts = [&record.key, &record.value]
            .into_iter()
            .chain(headers)
            .flatten();
        let has_key = |key: &String| record.key.as_deref() == Some(key.as_bytes());
        let has_text =
            |text: &String| parts.any(|part| memmem::find(part, text.as_bytes()).is_some());
        self.key.as_ref().is_none_or(has_key) && self.text.as_ref().is_none_or(has_text)
    }
}
