//! Which records are wanted, by key and by text. Brokers do not filter: everything is read.

use clap::Args;
use ottla_client::record::Record;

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
        record.matches(self.key.as_deref(), self.text.as_deref())
    }
}
