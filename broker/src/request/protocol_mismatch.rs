//! Detects HTTP, TLS or Kafka bytes on a listener of another protocol, so that the log can name the
//! setting to change instead of reporting a bad frame. Each kind of mismatch is logged with rate
//! limiting.

use std::time::Instant;

use crate::observe::log_rate_limiter::LogRateLimiter;

/// An upper bound on API keys: above all current keys, and far below any value that ASCII text
/// decodes to.
const API_KEY_MAX: i16 = 1_000;

/// A mismatch between the client's protocol and the listener's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolMismatch {
    HttpToKafka,
    TlsToKafka,
    KafkaToHttp,
    TlsToHttp,
    /// SASL mismatches are detected from requests rather than from the first bytes.
    SaslToPlain,
    PlainToSasl,
}

impl ProtocolMismatch {
    /// Identifies the protocol from the first bytes received instead of a Kafka request.
    pub fn at_kafka(head: &[u8]) -> Option<ProtocolMismatch> {
        const METHODS: [&[u8]; 9] = [
            b"GET ", b"POST", b"HEAD", b"PUT ", b"DELE", b"OPTI", b"PATC", b"CONN", b"PRI ",
        ];
        if METHODS.iter().any(|method| head.starts_with(method)) {
            Some(ProtocolMismatch::HttpToKafka)
        } else {
            is_tls(head).then_some(ProtocolMismatch::TlsToKafka)
        }
    }

    /// Identifies the protocol from the first bytes received instead of an HTTP request.
    pub fn at_http(head: &[u8]) -> Option<ProtocolMismatch> {
        let [0, _, _, _, key @ ..] = head else {
            return is_tls(head).then_some(ProtocolMismatch::TlsToHttp);
        };
        let key = i16::from_be_bytes(*key.first_chunk()?);
        (0..API_KEY_MAX)
            .contains(&key)
            .then_some(ProtocolMismatch::KafkaToHttp)
    }

    fn hint(self) -> &'static str {
        match self {
            ProtocolMismatch::HttpToKafka => {
                "received an HTTP request on a Kafka listener; health and metrics are served at \
                 the address in ottla.http.listeners"
            }
            ProtocolMismatch::TlsToKafka => {
                "received a TLS handshake on a listener without TLS; set \
                 security.protocol=PLAINTEXT in the client"
            }
            ProtocolMismatch::KafkaToHttp => {
                "a Kafka client connected to the HTTP listener; set its bootstrap.servers to an \
                 address from the broker's listeners setting"
            }
            ProtocolMismatch::TlsToHttp => {
                "received a TLS handshake on an HTTP listener without TLS; use http://"
            }
            ProtocolMismatch::PlainToSasl => {
                "a client did not log in on a SASL listener; set security.protocol, \
                 sasl.mechanism and the credentials in the client"
            }
            ProtocolMismatch::SaslToPlain => {
                "a client attempted SASL on a listener without SASL; set \
                 security.protocol=PLAINTEXT in the client"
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
pub struct MismatchLog {
    limiters: [LogRateLimiter; 6],
}

impl MismatchLog {
    /// Logs the mismatch, unless the same kind was logged recently.
    pub fn note(&self, mismatch: ProtocolMismatch, peer: &dyn std::fmt::Display, now: Instant) {
        if let Some(left_out) = self.limiters[mismatch as usize].admit(now) {
            tracing::warn!(%peer, left_out, "{}", mismatch.hint());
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
            ProtocolMismatch::at_kafka(b"GET / HTTP/1.1\r\n"),
            Some(ProtocolMismatch::HttpToKafka)
        );
        assert_eq!(
            ProtocolMismatch::at_kafka(b"PRI * HTTP/2.0"),
            Some(ProtocolMismatch::HttpToKafka)
        );
        assert_eq!(
            ProtocolMismatch::at_kafka(&tls),
            Some(ProtocolMismatch::TlsToKafka)
        );
        assert_eq!(ProtocolMismatch::at_kafka(&[0xff; 20]), None);
        assert_eq!(ProtocolMismatch::at_kafka(b""), None);
        assert_eq!(
            ProtocolMismatch::at_http(&kafka),
            Some(ProtocolMismatch::KafkaToHttp)
        );
        assert_eq!(
            ProtocolMismatch::at_http(&tls),
            Some(ProtocolMismatch::TlsToHttp)
        );
        assert_eq!(ProtocolMismatch::at_http(b"GET / HTTP/1.1\r\n"), None);
        assert_eq!(ProtocolMismatch::at_http(&[0; 5]), None);
    }

    #[test]
    fn a_flood_of_strangers_is_one_line_in_ten_seconds_for_each_kind() {
        let protocol_mismatch = MismatchLog::default();
        let admit = |mismatch, now| protocol_mismatch.limiters[mismatch as usize].admit(now);
        let now = Instant::now();
        assert_eq!(admit(ProtocolMismatch::TlsToKafka, now), Some(0));
        for _ in 0..1_000 {
            assert_eq!(admit(ProtocolMismatch::TlsToKafka, now), None);
        }
        assert_eq!(admit(ProtocolMismatch::HttpToKafka, now), Some(0));
        let later = now + crate::observe::log_rate_limiter::INTERVAL;
        assert_eq!(admit(ProtocolMismatch::TlsToKafka, later), Some(1_000));
    }
}
