//! Tests the zero-copy paths for large requests and responses.

use bytes::Bytes;
use ottla_client::Connection;
use ottla_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use ottla_protocol::messages::{
    ListGroupsRequest, ListGroupsResponse, ProduceRequest, StrBytes, encode_response,
};

fn counting(len: usize) -> Bytes {
    (0..len).map(|n| (n % 251) as u8).collect()
}

#[test]
fn a_produce_in_parts_has_the_bytes_of_the_generated_codec_and_shares_its_records() {
    let large = counting(70_000);
    let all = [
        None,
        Some(0),
        Some(127),
        Some(65_535),
        Some(70_000),
        Some(65_536),
    ];
    for (version, count) in (3..=12).flat_map(|version| (0..=6).map(move |count| (version, count)))
    {
        let tags = || {
            (0..count % 3)
                .filter(|_| version >= 9)
                .map(|n| (10_000 + n, counting(200)))
                .collect()
        };
        let partitions = (0..count).zip(all).map(|(index, len)| {
            PartitionProduceData::default()
                .with_index(index)
                .with_records(len.map(|len| large.slice(..len)))
                .with_unknown_tagged_fields(tags())
        });
        let topic = TopicProduceData::default()
            .with_name(StrBytes::from("t").into())
            .with_partition_data(partitions.collect())
            .with_unknown_tagged_fields(tags());
        let request = ProduceRequest::default()
            .with_acks(-2)
            .with_timeout_ms(7)
            .with_transactional_id((count % 2 == 0).then(|| StrBytes::from("x").into()))
            .with_topic_data(vec![topic; 2])
            .with_unknown_tagged_fields(tags());
        let parts = Connection::new("c").produce(version, &request).unwrap();
        assert!(parts.concat() == Connection::new("c").request(version, &request).unwrap());
        let is_shared = parts.iter().any(|part| part.as_ptr() == large.as_ptr());
        assert_eq!(is_shared, version >= 9 && count >= 5);
    }
}

#[test]
fn the_rest_of_an_answer_is_read_up_to_its_end_and_no_further() {
    let response = ListGroupsResponse::default().with_unknown_tagged_field(9, counting(300_000));
    let frames = [2, 3].map(|id| encode_response(id, 4, &response).unwrap());
    let stream = frames.concat();
    let (mut connection, mut rest) = (Connection::new("c"), &stream[..]);
    for (first, left) in [(4, frames[1].len()), (1_000, 0)] {
        connection
            .request(4, &ListGroupsRequest::default())
            .unwrap();
        connection.received(rest.split_off(..first).unwrap());
        assert!(
            connection
                .answer::<ListGroupsResponse>(4)
                .unwrap()
                .is_none()
        );
        connection.read_missing(&mut rest).unwrap();
        assert_eq!(rest.len(), left);
        assert!(connection.answer(4).unwrap() == Some(response.clone()));
    }
}
