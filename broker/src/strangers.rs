//! Detects HTTP, TLS or Kafka bytes on a listener of another protocol, so that the log can name the
//! setting to change instead of reporting a bad frame. Each kind of mismatch is logged with rate
//! limiting.

use std::time::Instant;

use crate::seldom::Seldom;

/// An upper bound on API keys: above all current keys, and far below any value that ASCII text
/// decodes to.
const API_KEY_MAX: i16 = 1_000;

/// A mismatch between the client's protocol and the listener's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stranger {
    HttpToKafka,
    TlsToKafka,
    KafkaToHttp,
    TlsToHttp,
    /// SASL mismatches are detected from requests rather than from the first bytes.
    SaslToPlain,
    PlainToSasl,
}

impl Stranger {
    /// Identifies the protocol from the first bytes received instead of a Kafka request.
    pub fn at_kafka(head: &[u8]) -> Option<Stranger> {
        const METHODS: [&[u8]; 9] = [
            b"GET ", b"POST", b"HEAD", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI ",
        ];
        if METHODS.iter().any(|method| head.starts_with(method)) {
            Some(Stranger::HttpToKafka)
        } else {
            is_tls(head).then_some(Stranger::TlsToKafka)
        }
    }

    /// Identifies the protocol from the first bytes received instead of an HTTP request.
    pub fn at_http(head: &[u8]) -> Option<Stranger> {
        let [0, _, _, _, key @ ..] = head else {
            return is_tls(head).then_some(Stranger::TlsToHttp);
        };
        let key = i16::from_be_bytes(*key.first_chunk()?);
        (0..API_KEY_MAX)
            .contains(&key)
            .then_some(Stranger::KafkaToHttp)
    }

    fn hint(self) -> &'static str {
        match self {
            Stranger::HttpToKafka => {
                "an HTTP request came to a Kafka listener; health and metrics are on the address \
                 of ottla.http.listeners"
            }
            Stranger::TlsToKafka => {
                "a TLS handshake came to a listener without TLS; set security.protocol=PLAINTEXT \
                 in the client"
            }
            Stranger::KafkaToHttp => {
                "a Kafka client came to the HTTP listener; its bootstrap.servers must name an \
                 address of listeners"
            }
            Stranger::TlsToHttp => {
                "a TLS handshake came to the HTTP listener, which has no TLS; use http://"
            }
            Stranger::PlainToSasl => {
                "a client did not log in on a listener with SASL; set security.protocol, \
                 sasl.mechanism and its credentials in the client"
            }
            Stranger::SaslToPlain => {
                "a client began with SASL on a listener without it; set security.protocol=PLAINTEXT \
                 in the client"
            }
        }
    }
}

/// Whether the bytes start a handshake record of any TLS version.
fn is_tls(head: &[u8]) -> bool {
    matches!(head, [0x16, 3, minor, ..] if *minor <= 4)
}

/// One log rate limiter for each kind of protocol mismatch.
#[derive(Debug, Default)]
pub struct Strangers {
    said: [Seldom; 6],
}

impl Strangers {
    /// Logs the mismatch, unless the same kind was logged recently.
    pub fn note(&self, stranger: Stranger, peer: &dyn std::fmt::Display, now: Instant) {
        if let Some(left_out) = self.said[stranger as usize].admit(now) {
            tracing::warn!(%peer, left_out, "{}", stranger.hint());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_bytes_tell_who_came() {
        let tls = [22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3];
        let kafka = [0, 0, 0, 20, 0, 18, 0, 3, 0, 0, 0, 1];
        assert_eq!(
            Stranger::at_kafka(b"GET / HTTP/1.1\r\n"),
            Some(Stranger::HttpToKafka)
        );
        assert_eq!(
            Stranger::at_kafka(b"PRI * HTTP/2.0"),
            Some(Stranger::HttpToKafka)
        );
        assert_eq!(Stranger::at_kafka(&tls), Some(Stranger::TlsToKafka));
        assert_eq!(Stranger::at_kafka(&[0xff; 20]), None);
        assert_eq!(Stranger::at_kafka(b""), None);
        assert_eq!(Stranger::at_http(&kafka), Some(Stranger::KafkaToHttp));
        assert_eq!(Stranger::at_http(&tls), Some(Stranger::TlsToHttp));
        assert_eq!(Stranger::at_http(b"GET / HTTP/1.1\r\n"), None);
        assert_eq!(Stranger::at_http(&[0; 5]), None);
    }

    #[test]
    fn a_flood_of_strangers_is_one_line_in_ten_seconds_for_each_kind() {
        let strangers = Strangers::default();
        let admit = |stranger, now| strangers.said[stranger as usize].admit(now);
        let now = Instant::now();
        assert_eq!(admit(Stranger::TlsToKafka, now), Some(0));
        for _ in 0..1_000 {
            assert_eq!(admit(Stranger::TlsToKafka, now), None);
        }
        assert_eq!(admit(Stranger::HttpToKafka, now), Some(0));
        let later = now + crate::seldom::INTERVAL;
        assert_eq!(admit(Stranger::TlsToKafka, later), Some(1_000));
    }
}
