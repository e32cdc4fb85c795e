"""Generates `src/guard/shapes.rs`, the shapes the wire guard walks, from Kafka's message schemas.

Every struct of every request and response becomes one table of fields, for all versions our codec
decodes. Sizes in memory are left to the compiler: a table names the struct of kafka-protocol that
an array's element is decoded into.
"""

import schemas
from schemas import Json, snake

FILE = """\
{header}
//!
//! The shape of every request and response.

use uuid::Uuid;

use super::shape::Item::{{Fixed as OfFixed, String as OfString, Struct as OfStruct}};
use super::shape::Kind::{{Bytes, Fixed, String, Struct}};
use super::shape::{{Field, Message, array, field, message}};
use crate::messages as m;
use crate::messages::StrBytes;

pub(super) const REQUESTS: &[Message] = &[
{requests}];

pub(super) const RESPONSES: &[Message] = &[
{responses}];
{structs}"""

MODULE = """
#[rustfmt::skip]
mod {module} {{
    use super::*;
{alias}
{tables}
    pub(super) const MESSAGE: Message = message({key}, {flexible_from}, {root});
}}
"""

FIXED = {
    "bool": (1, "bool"),
    "int8": (1, "i8"),
    "int16": (2, "i16"),
    "uint16": (2, "u16"),
    "int32": (4, "i32"),
    "uint32": (4, "u32"),
    "int64": (8, "i64"),
    "float64": (8, "f64"),
    "uuid": (16, "Uuid"),
}


class Writer:
    """Collects the tables of one message."""

    def __init__(self, api: schemas.Api, schema: Json):
        self.api = api
        self.schema = schema
        self.module = snake(schema["name"])
        self.common = {s["name"]: s for s in schema.get("commonStructs", [])}
        self.tables: dict[str, str] = {}

    def const(self, struct: str) -> str:
        return snake(struct).upper()

    def fields_of(self, field: Json, struct: str) -> list[Json]:
        fields: list[Json] = (field if "fields" in field else self.common[struct])["fields"]
        return fields

    def cut(self, text: str | None) -> tuple[int, int]:
        low, high = schemas.versions(text)
        return max(low, self.api.min), min(high, self.api.max)

    def min_bytes(self, fields: list[Json], version: int) -> int:
        """The size of a struct in which everything is empty or null."""
        flexible = version >= self.api.flexible_from
        size = 1 if flexible else 0
        for field in fields:
            low, high = schemas.versions(field["versions"])
            if not low <= version <= high or "tag" in field:
                continue
            nulls = schemas.versions(field.get("nullableVersions"))
            kind = field["type"]
            if kind in FIXED:
                size += FIXED[kind][0]
            elif kind.startswith("[]") or kind in ("bytes", "records"):
                size += 1 if flexible else 4
            elif kind == "string":
                size += 1 if flexible else 2
            elif nulls[0] <= version <= nulls[1]:
                size += 1
            else:
                size += self.min_bytes(self.fields_of(field, kind), version)
        return size

    def array(self, field: Json, kind: str) -> str:
        if kind in FIXED:
            size, rust = FIXED[kind]
            return f"array::<{rust}>({size}, OfFixed({size}))"
        if kind == "string":
            # One byte for the length is the least, in flexible versions.
            return "array::<StrBytes>(1, OfString)"
        fields = self.fields_of(field, kind)
        low, high = self.cut(field["versions"])
        least = min(self.min_bytes(fields, version) for version in range(low, high + 1))
        name = self.table(kind, fields)
        return f"array::<t::{kind}>({least}, OfStruct({name}))"

    def kind(self, field: Json) -> str:
        kind = field["type"]
        if kind in FIXED:
            return f"Fixed({FIXED[kind][0]})"
        if kind == "string":
            return "String"
        if kind in ("bytes", "records"):
            return "Bytes"
        if kind.startswith("[]"):
            return self.array(field, kind[2:])
        return f"Struct({self.table(kind, self.fields_of(field, kind))})"

    def table(self, struct: str, fields: list[Json]) -> str:
        name = self.const(struct)
        rows = ""
        for field in fields:
            low, high = self.cut(field["versions"])
            if low > high:
                # A version that is not ours; a known tag of it would be unknown to our codec too.
                continue
            row = f"field({low}, {high}, {self.kind(field)})"
            null_low, null_high = self.cut(field.get("nullableVersions"))
            if null_low <= null_high:
                row += f".nullable({null_low}, {null_high})"
            if "tag" in field:
                assert field["versions"] == field["taggedVersions"]
                row += f".tag({field['tag']})"
            line = f"        {row}, // {field['name']}\n"
            if len(line) > 100:
                row = row.replace(", array", ",\n            array", 1)
                row = row.replace(", OfStruct", ",\n                OfStruct", 1)
                line = f"        // {field['name']}\n        {row},\n"
            rows += line
        text = f"    const {name}: &[Field] = &[\n{rows}    ];\n"
        assert self.tables.setdefault(name, text) == text
        return name


def files(apis: list[schemas.Api]) -> dict[str, str]:
    structs, rows = "", {"Request": "", "Response": ""}
    for api in apis:
        for kind, schema in (("Request", api.request), ("Response", api.response)):
            writer = Writer(api, schema)
            name = writer.table(schema["name"], schema["fields"])
            tables = "".join(writer.tables.values())
            alias = f"    use m::{writer.module} as t;\n" if "<t::" in tables else ""
            structs += MODULE.format(
                module=writer.module,
                alias=alias,
                tables=tables,
                key=api.key,
                flexible_from=api.flexible_from,
                root=name,
            )
            rows[kind] += f"    {writer.module}::MESSAGE,\n"
    text = FILE.format(
        header=schemas.HEADER,
        structs=structs,
        requests=rows["Request"],
        responses=rows["Response"],
    )
    return {"guard/shapes.rs": text}
