//! The formats of keys and values without a schema: Kafka's standard serializers, and JSON. The
//! command line, HTTP and the console all use these.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_protocol::schema_id::Part;
use serde::de::IgnoredAny;
use uuid::Uuid;

use crate::csv::BINARY;
use crate::record::brief::quoted;
use crate::record::decoded::Json;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DataFormat {
    String,
    Long,
    Integer,
    Short,
    Double,
    Float,
    Boolean,
    Uuid,
    Bytes,
    Json,
}

/// The formats that the user has named. A part without one is text, or has a schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Formats {
    pub key: Option<DataFormat>,
    pub value: Option<DataFormat>,
}

impl Formats {
    pub fn of(self, part: Part) -> Option<DataFormat> {
        [self.key, self.value][part as usize]
    }

    /// Returns the bytes of a key that a user has typed.
    pub fn key_bytes(self, typed: &[u8]) -> Result<Vec<u8>, String> {
        self.key.unwrap_or(DataFormat::String).encode(typed)
    }
}

impl DataFormat {
    pub const ALL: [DataFormat; 10] = [
        Self::String,
        Self::Long,
        Self::Integer,
        Self::Short,
        Self::Double,
        Self::Float,
        Self::Boolean,
        Self::Uuid,
        Self::Bytes,
        Self::Json,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Long => "long",
            Self::Integer => "integer",
            Self::Short => "short",
            Self::Double => "double",
            Self::Float => "float",
            Self::Boolean => "boolean",
            Self::Uuid => "uuid",
            Self::Bytes => "bytes",
            Self::Json => "json",
        }
    }

    /// Whether the stored bytes are text that needs no decoding. Kafka writes a UUID as text.
    pub fn is_plain_text(self) -> bool {
        matches!(self, Self::String | Self::Uuid)
    }

    /// Returns the bytes of a key or value that a user has typed, or that [`DataFormat::decode`]
    /// has returned. A string and JSON are stored as they are typed.
    pub fn encode(self, typed: &[u8]) -> Result<Vec<u8>, String> {
        let bytes = match self {
            Self::String => Some(typed.to_vec()),
            Self::Json => json_text(typed).map(Vec::from),
            _ => str::from_utf8(typed).ok().and_then(|text| {
                let text = text.trim();
                let inner = text.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
                self.encode_scalar(inner.unwrap_or(text))
            }),
        };
        bytes.ok_or_else(|| {
            let (typed, expected) = (quoted(typed), self.expected());
            format!("{typed} does not have the format {self}, which is {expected}")
        })
    }

    fn encode_scalar(self, text: &str) -> Option<Vec<u8>> {
        // A number that is too large parses as infinity.
        let may_be_infinite = !text.contains(|it: char| it.is_ascii_digit());
        Some(match self {
            Self::Long => text.parse::<i64>().ok()?.to_be_bytes().into(),
            Self::Integer => text.parse::<i32>().ok()?.to_be_bytes().into(),
            Self::Short => text.parse::<i16>().ok()?.to_be_bytes().into(),
            Self::Double => {
                let number = text.parse::<f64>().ok()?;
                (number.is_finite() || may_be_infinite).then(|| number.to_be_bytes().into())?
            }
            Self::Float => {
                let number = text.parse::<f32>().ok()?;
                (number.is_finite() || may_be_infinite).then(|| number.to_be_bytes().into())?
            }
            Self::Boolean => vec![text.to_ascii_lowercase().parse::<bool>().ok()?.into()],
            Self::Uuid => Uuid::try_parse(text).ok()?.to_string().into(),
            Self::Bytes => BASE64.decode(text.trim_start_matches(BINARY)).ok()?,
            Self::String | Self::Json => text.into(),
        })
    }

    fn expected(self) -> &'static str {
        match self {
            Self::String => "any text",
            Self::Long => "a whole number of 64 bits",
            Self::Integer => "a whole number of 32 bits",
            Self::Short => "a whole number of 16 bits",
            Self::Double => "a floating-point number of 64 bits, such as 1.5",
            Self::Float => "a floating-point number of 32 bits, such as 1.5",
            Self::Boolean => "true or false",
            Self::Uuid => "32 hexadecimal digits, with or without hyphens",
            Self::Bytes => "base64",
            Self::Json => "one JSON value",
        }
    }

    /// Returns stored bytes as JSON on one line, or `None` if they do not have this format or are
    /// [plain text](DataFormat::is_plain_text).
    pub fn decode(self, bytes: &[u8]) -> Option<String> {
        Some(match self {
            Self::String | Self::Uuid => return None,
            Self::Long => i64::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Integer => i32::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Short => i16::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Double => float_json(f64::from_be_bytes(bytes.try_into().ok()?)),
            Self::Float => float_json(f32::from_be_bytes(bytes.try_into().ok()?)),
            Self::Boolean => matches!(bytes, [0 | 1]).then(|| (bytes == [1]).to_string())?,
            Self::Bytes => format!("\"{}\"", BASE64.encode(bytes)),
            // JSON has line breaks only between its tokens.
            Self::Json => json_text(bytes)?.trim().replace(['\n', '\r'], " "),
        })
    }

    /// Decodes bytes for display. See [`Json::is_quoted`].
    pub fn shown(self, bytes: &[u8], is_quoted: bool) -> Option<Json> {
        let json = self.decode(bytes)?;
        let is_string = self != Self::Json && json.starts_with('"');
        Some(Json {
            schema_id: self.name().into(),
            message: None,
            text: match is_string {
                true => json.trim_matches('"').to_owned(),
                false => json,
            },
            is_quoted: is_quoted || is_string,
        })
    }
}

fn json_text(bytes: &[u8]) -> Option<&str> {
    let text = str::from_utf8(bytes).ok()?;
    serde_json::from_str::<IgnoredAny>(text).ok().map(|_| text)
}

/// JSON has no numbers that are not finite, so they become strings, in Java's spelling.
fn float_json(number: impl fmt::Debug) -> String {
    let text = format!("{number:?}");
    match text.as_str() {
        "NaN" | "inf" | "-inf" => format!("\"{}\"", text.replace("inf", "Infinity")),
        _ => text,
    }
}

impl fmt::Display for DataFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

impl FromStr for DataFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<DataFormat, String> {
        let mut all = DataFormat::ALL.into_iter();
        all.find(|it| it.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| {
                let names = DataFormat::ALL.map(DataFormat::name).join(", ");
                let name = quoted(name.as_bytes());
                format!("{name} is not a format; the formats are {names}")
            })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn the_bytes_are_those_of_kafkas_serializers() {
        let uuid = "123e4567-e89b-12d3-a456-426614174000";
        for (name, typed, bytes) in [
            ("string", " a\r", &b" a\r"[..]),
            ("long", "4711", b"\0\0\0\0\0\0\x12\x67"),
            ("integer", "-2", b"\xff\xff\xff\xfe"),
            ("short", "\"258\"", b"\x01\x02"),
            ("double", "1.5", b"\x3f\xf8\0\0\0\0\0\0"),
            ("float", "-Infinity", b"\xff\x80\0\0"),
            ("boolean", "TRUE", b"\x01"),
            ("uuid", &uuid.to_uppercase(), uuid.as_bytes()),
            ("bytes", "base64:AP8=", b"\0\xff"),
            ("json", "{\"id\": 1}", b"{\"id\": 1}"),
        ] {
            let format: DataFormat = name.parse().unwrap();
            assert_eq!(format.encode(typed.as_bytes()).unwrap(), bytes, "{name}");
        }
    }

    #[test]
    fn text_that_a_format_cannot_hold_is_refused() {
        for (format, typed) in [
            (DataFormat::Long, "4,711"),
            (DataFormat::Long, ""),
            (DataFormat::Integer, "2147483648"),
            (DataFormat::Short, "1.0"),
            (DataFormat::Float, "1e39"),
            (DataFormat::Boolean, "1"),
            (DataFormat::Uuid, "4711"),
            (DataFormat::Bytes, "a b"),
            (DataFormat::Json, "{id: 1}"),
        ] {
            let why = format.encode(typed.as_bytes()).unwrap_err();
            assert!(why.contains(format.name()), "{why}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 4096,
            rng_seed: RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn decoded_bytes_are_json_and_encode_to_the_same_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..10),
        ) {
            for format in DataFormat::ALL {
                let _must_not_panic = format.encode(&bytes);
                let Some(json) = format.decode(&bytes) else { continue };
                prop_assert!(json_text(json.as_bytes()).is_some(), "{}", json);
                if format != DataFormat::Json && json != "\"NaN\"" {
                    prop_assert_eq!(&format.encode(json.as_bytes()).unwrap(), &bytes);
                }
            }
        }
    }
}
