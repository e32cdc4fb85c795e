//! Answers random requests of every API and version with an error.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use ottla_protocol::api::{facts, response_header_is_flexible};
use ottla_protocol::guard::{Budget, check_response, sample};

use super::*;

/// A code whose two bytes are easy to find in a response.
const CODE: i16 = 0x7abc;

#[test]
fn every_version_of_every_api_has_a_valid_response_with_the_error() {
    let mut random = StdRng::seed_from_u64(1);
    let mut choose = |bound| random.random_range(0..bound);
    for row in APIS {
        let facts = facts(row.key).unwrap();
        for version in facts.min..=facts.max {
            let name = format!("{} version {version}", facts.name);
            let header = RequestHeader {
                api_key: row.key,
                api_version: version,
                correlation_id: 0,
                client_id: None,
            };
            let failure = Failure {
                code: CODE,
                version,
                selects: &|_| true,
            };
            let body_start = 8 + usize::from(response_header_is_flexible(row.key, version));
            let mut with_error = 0;
            for _ in 0..40 {
                let body = sample::request(row.key, version, &mut choose)
                    .unwrap()
                    .freeze();
                let topics = (row.topics)(body.clone(), version).unwrap();
                let frame = match (row.fail)(&header, body, &failure) {
                    Some(FailedFrames::Whole(frame)) => frame,
                    Some(FailedFrames::Part(_, amend)) => {
                        let of_broker = api::MetadataResponse::default();
                        amend(api::encode_response(0, version, &of_broker).unwrap()).unwrap()
                    }
                    None => {
                        assert!(row.has_topics && topics.is_empty(), "{name}");
                        continue;
                    }
                };
                let checked =
                    check_response(row.key, version, &frame[body_start..], &Budget::default());
                assert_eq!(checked, Ok(()), "{name}");
                with_error += usize::from(frame.windows(2).any(|it| it == CODE.to_be_bytes()));
            }
            assert!(with_error >= 3, "{name}");
        }
    }
}
