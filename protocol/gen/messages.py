"""Generates `src/messages/newer.rs` and `src/messages/newer/`: the structs of `schemas.GENERATED`.

They have the names, types, defaults and setters that kafka-protocol would give them, and replace
that crate's structs at all versions. `src/messages/codec.rs` reads and writes their fields.
"""

import re

import schemas
from schemas import Json, snake

INDEX = """\
{header}
//!
//! The message structs of kafka-protocol, with ours in the place of some of them.

pub use kafka_protocol::messages::*;

{modules}
{exports}"""

MESSAGE = """
impl Message for {name} {{
    const VERSIONS: VersionRange = VersionRange {{ min: {min}, max: {max} }};
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}}

impl HeaderVersion for {name} {{
    fn header_version(version: i16) -> i16 {{ {header_version} }}
}}

impl Decodable for {name} {{
    fn decode<B: ByteBuf>(buf: &mut B, version: i16) -> Result<Self> {{
        codec::decode(buf.get_bytes(buf.remaining()), version, version >= {flexible_from})
    }}
}}

impl Encodable for {name} {{
    fn encode<B: ByteBufMut>(&self, buf: &mut B, version: i16) -> Result<()> {{
        buf.put_slice(&codec::encode(self, version, version >= {flexible_from})?);
        Ok(())
    }}

    fn compute_size(&self, version: i16) -> Result<usize> {{
        Ok(codec::encode(self, version, version >= {flexible_from})?.len())
    }}
}}
"""

REQUEST = """
impl Request for {name}Request {{
    const KEY: i16 = {key};
    type Response = super::{name}Response;
}}
"""

STRUCT = """
#[derive(Clone, Debug, {derive_default}PartialEq)]
pub struct {name} {{
{declarations}}}
{default}
impl {name} {{{setters}}}

impl Struct for {name} {{}}

impl Field for {name} {{
    fn read(input: &mut Input) -> Result<Self> {{
        {read}
    }}

    fn write(&self, output: &mut Output) -> Result<()> {{
{writes}        {write_tags}
        Ok(())
    }}
}}
"""

DEFAULT = """
impl Default for {name} {{
    fn default() -> Self {{ Self {{ {values} }} }}
}}
"""

SETTER = """
    pub fn with_{name}(mut self, value: {type}) -> Self {{
        self.{member} = value;
        self
    }}
"""

# A file imports those of these names that it uses.
IMPORTS = [
    {
        "anyhow": "Result",
        "bytes": "Bytes",
        "kafka_protocol::protocol::buf": "ByteBuf ByteBufMut",
        "kafka_protocol::protocol": "Decodable Encodable HeaderVersion Message Request StrBytes "
        "VersionRange",
        "uuid": "Uuid",
    },
    {
        "super": "BrokerId GroupId ProducerId TopicName TransactionalId",
        "crate::messages::codec": "self Field Input Output Struct Tags require",
    },
]

# The Rust type of each of Kafka's primitive types, and its value if the schema has no default.
PRIMITIVES = {
    "bool": ("bool", "false"),
    "int8": ("i8", "0"),
    "int16": ("i16", "0"),
    "uint16": ("u16", "0"),
    "int32": ("i32", "0"),
    "int64": ("i64", "0"),
    "uuid": ("Uuid", "Uuid::nil()"),
    "string": ("StrBytes", "StrBytes::default()"),
    "bytes": ("Bytes", "Bytes::new()"),
    "records": ("Bytes", "Bytes::new()"),
}

Range = tuple[int, int]


def intersect(first: Range, second: Range) -> Range:
    return max(first[0], second[0]), min(first[1], second[1])


def condition(version: str, inner: Range, outer: Range) -> str:
    """A Rust expression that tells the versions of `inner` from the others of `outer`."""
    if inner[1] == outer[1]:
        return f"{version} >= {inner[0]}"
    if inner[0] == outer[0]:
        return f"{version} <= {inner[1]}"
    if inner[0] == inner[1]:
        return f"{version} == {inner[0]}"
    return f"({inner[0]}..={inner[1]}).contains(&{version})"


class Field:
    """One field of a struct that exists in the versions `outer`."""

    def __init__(self, schema: Json, outer: Range):
        if "tag" in schema or "flexibleVersions" in schema:
            raise SystemExit(f"{schema['name']}: `tag` and `flexibleVersions` are not supported")
        self.name = snake(schema["name"])
        self.member = "_type" if self.name == "type" else self.name
        self.outer = outer
        self.versions = intersect(schemas.versions(schema["versions"]), outer)
        self.nullable = intersect(schemas.versions(schema.get("nullableVersions")), self.versions)
        self.is_nullable = self.nullable[0] <= self.nullable[1]
        self.is_ignorable = bool(schema.get("ignorable"))

        element: str = schema["type"].removeprefix("[]")
        self.type, zero = PRIMITIVES.get(element, (element, f"{element}::default()"))
        given = str(schema.get("default", "")).lower()
        self.default = given or zero
        if given not in ("", "null") and not re.fullmatch(r"bool|u?int\d+", element):
            raise SystemExit(f"{schema['name']}: a default of this type is not supported")
        if entity := schema.get("entityType"):
            self.type = entity[0].upper() + entity[1:]
            zero = f"{self.type}::default()"
            self.default = f"{self.type}({given})" if given else zero
        if element != schema["type"]:
            self.type = f"Vec<{self.type}>"
            self.default = zero = "Vec::new()"
        if self.is_nullable:
            self.type = f"Option<{self.type}>"
            zero = "None"
            self.default = zero if given == "null" else f"Some({self.default})"
        self.has_own_default = self.default != zero

    def declaration(self) -> str:
        low, high = self.versions
        if self.versions == self.outer:
            comment = ""
        elif high == self.outer[1]:
            comment = f"/// From version {low}.\n"
        else:
            comment = f"/// Versions {low} to {high}.\n"
        return f"{comment}pub {self.member}: {self.type},\n"

    def read(self) -> str:
        value = "Field::read(input)?"
        if self.versions != self.outer:
            is_present = condition("input.version", self.versions, self.outer)
            value = f"if {is_present} {{ {value} }} else {{ {self.default} }}"
        return f"{self.member}: {value},"

    def write(self) -> str:
        code = f"self.{self.member}.write(output)?;\n"
        if self.is_nullable and self.nullable != self.versions:
            may_be_null = condition("output.version", self.nullable, self.versions)
            code = self.require(f"{may_be_null} || self.{self.member}.is_some()") + code
        if self.versions == self.outer:
            return code
        code = f"if {condition('output.version', self.versions, self.outer)} {{ {code} }}"
        if self.is_ignorable:
            return code + "\n"
        return f"{code} else {{ {self.require(self.is_default())} }}\n"

    def require(self, expression: str) -> str:
        return f'require("{self.name}", {expression})?;\n'

    def is_default(self) -> str:
        value = f"self.{self.member}"
        return {
            "true": value,
            "false": f"!{value}",
            "None": f"{value}.is_none()",
            "Vec::new()": f"{value}.is_empty()",
        }.get(self.default, f"{value} == {self.default}")


def struct(name: str, schema: list[Json], versions: Range) -> str:
    """The declaration, the setters and the codec of one struct."""
    fields = [Field(field, versions) for field in schema]
    fields = [field for field in fields if field.versions[0] <= field.versions[1]]
    has_own_default = any(field.has_own_default for field in fields)
    values = "".join(f"{field.member}: {field.default}," for field in fields)
    declarations = "".join(field.declaration() for field in fields)
    reads = "".join(field.read() for field in fields)
    read = f"let value = Self {{ {reads} }};\ninput.skip_tags()?;\nOk(value)"
    write_tags = "output.no_tags();"
    if name in schemas.WITH_TAGS:
        declarations += "pub unknown_tagged_fields: Tags,\n"
        read = f"Ok(Self {{ {reads} unknown_tagged_fields: input.tags()? }})"
        write_tags = "output.tags(&self.unknown_tagged_fields)?;"
    return STRUCT.format(
        name=name,
        derive_default="" if has_own_default else "Default, ",
        default=DEFAULT.format(name=name, values=values) if has_own_default else "",
        declarations=declarations,
        setters="".join(SETTER.format(**vars(field)) for field in fields),
        read=read,
        write_tags=write_tags,
        writes="".join(field.write() for field in fields),
    )


def structs(message: Json, versions: Range) -> dict[str, tuple[list[Json], Range]]:
    """The fields of the message and of each of its parts, with the versions that have the part."""
    common = {part["name"]: part["fields"] for part in message.get("commonStructs", [])}
    found: dict[str, tuple[list[Json], Range]] = {}

    def visit(name: str, fields: list[Json], versions: Range) -> None:
        # Several fields, with different versions, may share one of the common structs.
        _, known = found.get(name, (fields, versions))
        found[name] = fields, (min(known[0], versions[0]), max(known[1], versions[1]))
        for field in fields:
            part = field["type"].removeprefix("[]")
            inner = intersect(schemas.versions(field["versions"]), versions)
            if part[0].isupper() and inner[0] <= inner[1]:
                visit(part, field.get("fields") or common[part], inner)

    visit(message["name"], message["fields"], versions)
    return found


def imports(code: str) -> str:
    words = set(re.findall(r"\w+", code))
    text = ""
    for group in IMPORTS:
        for path, names in group.items():
            if used := [name for name in names.split() if name in words]:
                text += f"use {path}::{{{', '.join(used)}}};\n"
        text += "\n"
    return text


def module(api: schemas.Api, message: Json) -> str:
    name = message["name"]
    parts = structs(message, (api.min, api.max))
    code = "".join(struct(part, *schema) for part, schema in parts.items())
    header_version = f"i16::from(version >= {api.flexible_from})"
    if message is api.request:
        header_version = f"1 + {header_version}"
        code += REQUEST.format(name=api.name, key=api.key)
    code += MESSAGE.format(
        name=name,
        min=api.min,
        max=api.max,
        flexible_from=api.flexible_from,
        header_version=header_version,
    )
    return f"{schemas.HEADER}\n//!\n//! [`{name}`] and its parts.\n\n{imports(code)}{code}"


def files(apis: list[schemas.Api]) -> dict[str, str]:
    """The text of each file, by its path below `src/`."""
    texts = {}
    modules = exports = ""
    for api in apis:
        for side in schemas.GENERATED.get(api.name, ()):
            message = api.request if side == "Request" else api.response
            name = snake(message["name"])
            texts[f"messages/newer/{name}.rs"] = module(api, message)
            modules += f"pub mod {name};\n"
            exports += f"pub use {name}::{message['name']};\n"
    index = INDEX.format(header=schemas.HEADER, modules=modules, exports=exports)
    return {"messages/newer.rs": index, **texts}
