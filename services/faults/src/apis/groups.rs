//! The APIs whose requests name a group.

use bytes::Bytes;
use ottla_protocol::messages::{self as api, Request, StrBytes};

const GROUP_KEY_TYPE: i8 = 0;

/// Returns the groups of a request's body, which has this version.
type Groups = fn(Bytes, i16) -> Option<Vec<StrBytes>>;

macro_rules! row {
    ($request:ident) => {
        row!($request, |it| vec![it.group_id.0])
    };
    ($request:ident, |$it:ident| $groups:expr) => {
        (api::$request::KEY, |body, version| {
            let $it = api::decode_request::<api::$request>(body, version).ok()?;
            Some($groups)
        })
    };
}

const APIS: &[(i16, Groups)] = &[
    row!(OffsetCommitRequest),
    row!(JoinGroupRequest),
    row!(HeartbeatRequest),
    row!(LeaveGroupRequest),
    row!(SyncGroupRequest),
    row!(AddOffsetsToTxnRequest),
    row!(TxnOffsetCommitRequest),
    row!(ConsumerGroupHeartbeatRequest),
    row!(ShareGroupHeartbeatRequest),
    row!(StreamsGroupHeartbeatRequest),
    row!(ShareFetchRequest, |it| vec![it.group_id?.0]),
    row!(ShareAcknowledgeRequest, |it| vec![it.group_id?.0]),
    row!(OffsetFetchRequest, |it| {
        let newer = it.groups.into_iter().map(|group| group.group_id.0);
        newer.chain([it.group_id.0]).collect()
    }),
    row!(FindCoordinatorRequest, |it| {
        let keys = it.coordinator_keys.into_iter().chain([it.key]);
        keys.filter(|_| it.key_type == GROUP_KEY_TYPE).collect()
    }),
];

pub(crate) fn find(key: i16) -> Option<Groups> {
    APIS.iter().find(|row| row.0 == key).map(|row| row.1)
}
