//! Feeds a connection raw broker bytes: split at any position, out of order, and with invalid
//! lengths.

use bytes::{BufMut as _, BytesMut};
use ottla_protocol::messages::api_versions_response::ApiVersion;
use ottla_protocol::messages::{
    ListGroupsRequest, ListGroupsResponse, MetadataRequest, encode_response,
};

use super::*;

const SOFTWARE: Software = Software {
    name: "tests",
    version: "1",
};

fn id_of(frame: &Bytes) -> i32 {
    i32::from_be_bytes(frame[8..12].try_into().unwrap())
}

fn versions(id: i32, version: i16, rows: &[(i16, i16, i16)]) -> Bytes {
    let rows = rows.iter().map(|(key, min, max)| {
        ApiVersion::default()
            .with_api_key(*key)
            .with_min_version(*min)
            .with_max_version(*max)
    });
    let response = ApiVersionsResponse::default().with_api_keys(rows.collect());
    encode_response(id, version, &response).unwrap()
}

#[test]
fn answers_are_read_however_they_are_cut_and_in_the_order_of_their_requests() {
    let mut connection = Connection::new("c");
    let mut stream = Vec::new();
    for throttle_time_ms in [1, 2] {
        let frame = connection
            .request(4, &ListGroupsRequest::default())
            .unwrap();
        let response = ListGroupsResponse::default().with_throttle_time_ms(throttle_time_ms);
        stream.extend_from_slice(&encode_response(id_of(&frame), 4, &response).unwrap());
    }
    let mut read = Vec::new();
    for byte in stream {
        connection.received(&[byte]);
        if let Some(answer) = connection.answer::<ListGroupsResponse>(4).unwrap() {
            read.push(answer.throttle_time_ms);
        }
    }
    assert_eq!(read, [1, 2]);
}

#[test]
fn an_answer_to_something_else_and_a_lying_length_are_refused() {
    let mut connection = Connection::new("c");
    let frame = connection
        .request(4, &ListGroupsRequest::default())
        .unwrap();
    let stranger = encode_response(id_of(&frame) + 1, 4, &ListGroupsResponse::default());
    connection.received(&stranger.unwrap());
    assert!(connection.answer::<ListGroupsResponse>(4).is_err());
    let mut connection = Connection::new("c");
    let mut page = BytesMut::new();
    page.put_slice(b"HTTP/1.1 400 Bad Request");
    connection.received(&page);
    let error = connection.answer::<ListGroupsResponse>(4).unwrap_err();
    assert!(error.to_string().contains("too large"), "{error}");
}

#[test]
fn an_old_broker_is_asked_again_in_its_own_words() {
    let mut connection = Connection::new("c");
    let asked = connection.ask_versions(SOFTWARE).unwrap();
    assert_eq!(connection.learn_versions().unwrap(), None);
    let refusal = ApiVersionsResponse::default().with_error_code(UNSUPPORTED_VERSION);
    let refusal = encode_response(id_of(&asked), 0, &refusal).unwrap();
    connection.received(&refusal);
    assert_eq!(connection.learn_versions().unwrap(), Some(false));
    let asked = connection.ask_versions(SOFTWARE).unwrap();
    connection.received(&versions(id_of(&asked), 0, &[(3, 0, 5), (16, 9, 12)]));
    assert_eq!(connection.learn_versions().unwrap(), Some(true));
    assert!(connection.serves(3) && !connection.serves(0));
    assert_eq!(
        connection.version_of::<MetadataRequest>(i16::MAX).unwrap(),
        5
    );
    assert_eq!(connection.version_of::<MetadataRequest>(4).unwrap(), 4);
    let too_new = connection.version_of::<ListGroupsRequest>(i16::MAX);
    assert!(matches!(
        too_new,
        Err(ClientError::TooDifferent { low: 9, .. })
    ));
}
