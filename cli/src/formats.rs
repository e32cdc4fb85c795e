//! `--key-format` and `--value-format`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use ottla_client::data_format::{DataFormat, Formats};

use crate::fault::{Fault, Outcome};

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct FormatArgs {
    /// The format in which keys are stored, for those that are typed and those that are shown
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    key_format: Option<DataFormat>,
    /// The format in which values are stored
    #[arg(long, value_name = "FORMAT", value_parser = format_parser())]
    value_format: Option<DataFormat>,
}

impl FormatArgs {
    pub(crate) const NONE: FormatArgs = FormatArgs {
        key_format: None,
        value_format: None,
    };

    pub(crate) fn get(self) -> Formats {
        Formats {
            key: self.key_format,
            value: self.value_format,
        }
    }

    pub(crate) fn is_given(self) -> bool {
        self.get() != Formats::default()
    }

    /// Returns the bytes of a key that the user has typed.
    pub(crate) fn key_bytes(self, typed: &str) -> Outcome<Vec<u8>> {
        self.get().key_bytes(typed.as_bytes()).map_err(Fault::usage)
    }
}

pub(crate) fn format_parser() -> impl TypedValueParser<Value = DataFormat> {
    PossibleValuesParser::new(DataFormat::ALL.map(DataFormat::name)).try_map(|name| name.parse())
}
