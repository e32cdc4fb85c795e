"""Generates `src/api/facts.rs` and `src/messages/table.rs`."""

import schemas

FACTS = """\
{header}
//!
//! The key, name and versions of every API, limited to the versions that our codec decodes.

use super::ApiFacts;

/// `flexible_from` of an API that has no flexible version.
pub(super) const NEVER: i16 = i16::MAX;

#[rustfmt::skip]
pub(super) const FACTS: &[ApiFacts] = &[
{rows}];
"""

TABLE = """\
{header}
//!
//! The request and response struct of every API.

/// Calls a macro with one row `key Name NameRequest NameResponse;` per API.
#[macro_export]
macro_rules! for_each_api {{
    ($callback:ident) => {{ $callback! {{
{rows}    }}}};
}}
"""


def files(apis: list[schemas.Api]) -> dict[str, str]:
    rows = ""
    for api in apis:
        flexible = "NEVER" if api.flexible_from == 32767 else str(api.flexible_from)
        rows += (
            f'    ApiFacts {{ key: {api.key}, name: "{api.name}", min: {api.min}, '
            f"max: {api.max}, flexible_from: {flexible} }},\n"
        )
    facts = FACTS.format(header=schemas.HEADER, rows=rows)
    rows = ""
    for api in apis:
        row = f"        {api.key} {api.name} {api.name}Request {api.name}Response;\n"
        if len(row) > 100:
            row = row.replace(f" {api.name}Response", f"\n            {api.name}Response")
        rows += row
    table = TABLE.format(header=schemas.HEADER, rows=rows)
    return {"api/facts.rs": facts, "messages/table.rs": table}
