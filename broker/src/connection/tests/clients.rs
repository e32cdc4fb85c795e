//! Tests of the information that the broker tracks about a connected client.

use super::*;

#[test]
fn a_client_is_listed_with_what_it_said_and_sent_until_it_leaves() {
    let mut wire = wire("memory");
    let hello = ApiVersionsRequest::default()
        .with_client_software_name(StrBytes::from_static_str("kgo"))
        .with_client_software_version(StrBytes::from_static_str("1.2"));
    let frame = encode_request(1, &"€".repeat(1000), 3, &hello).unwrap();
    wire.send_bytes(&frame);
    let [client] = &wire.world.broker.clients.reports()[..] else {
        panic!("one connection is open");
    };
    assert_eq!((&*client.software, &*client.version), ("kgo", "1.2"));
    assert_eq!(client.client_id, "€".repeat(85));
    assert_eq!(
        (client.requests, client.received_bytes, client.sent_bytes),
        (1, frame.len() as u64, wire.received.len() as u64)
    );
    drop(wire.connection);
    assert!(wire.world.broker.clients.reports().is_empty());
}
