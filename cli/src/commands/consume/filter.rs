//! Filters records by key and by text. Filtering happens in the client, so all records are fetched.

use clap::Args;
use ottla_client::record::Record;

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Filter {
    /// Only records with exactly this key
    #[arg(short, long)]
    pub(super) key: Option<String>,
    /// Only records that contain this text in the key, the value or a header value
    #[arg(short = 'm', long = "match", value_name = "TEXT")]
    pub(super) text: Option<String>,
}

impl Filter {
    pub(super) fn passes(&self, record: &Record) -> bool {
        record.matches(self.key.as_deref(), self.text.as_deref())
    }
}
