//! The fields that differ between two values, as `ottla state diff` finds them.

use ottla_admin::fields;
use ottla_client::row::Changed;
use schemars::JsonSchema;
use serde::Serialize;

const LISTED_MAX: usize = 100;

#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct FieldChanges {
    /// The first 100 fields that differ. It is empty unless both values have fields.
    fields: Vec<FieldChange>,
    /// The number of further fields that differ.
    more_fields: usize,
}

#[derive(Serialize, JsonSchema)]
struct FieldChange {
    /// The path in jq syntax.
    field: String,
    /// The field's JSON as a string, which keeps all digits. `null` if the field is missing.
    before: Option<String>,
    after: Option<String>,
}

impl FieldChanges {
    pub(crate) fn between(before: Option<&[u8]>, after: Option<&[u8]>) -> FieldChanges {
        let mut found = FieldChanges::default();
        fields::each_between(before, after, &mut |one| {
            if found.fields.len() == LISTED_MAX {
                found.more_fields += 1;
                return;
            }
            found.fields.push(FieldChange {
                field: one.field,
                before: one.before.map(|json| json.get().to_owned()),
                after: one.after.map(|json| json.get().to_owned()),
            });
        });
        found
    }

    /// Adds the fields to the last of `lines`, each of which is a JSON object.
    pub(crate) fn add_to_line(&self, lines: &mut Vec<u8>) {
        let brace = lines.len() - "}\n".len();
        lines.truncate(brace);
        ottla_client::record::put_json(self, lines);
        lines[brace] = b',';
        lines.push(b'\n');
    }
}

/// One line of a diff, with its fields.
#[derive(Serialize)]
pub(crate) struct WithFields<'a> {
    #[serde(flatten)]
    whole: Changed<'a>,
    #[serde(flatten)]
    fields: FieldChanges,
}

impl<'a> WithFields<'a> {
    pub(crate) fn of(whole: Changed<'a>) -> Self {
        let fields = FieldChanges::between(whole.before.text(), whole.after.text());
        WithFields { whole, fields }
    }
}
