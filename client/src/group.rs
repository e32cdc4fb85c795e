//! Admin operations on a consumer group: describing its members, computing its lag, and resetting
//! its offsets.

pub mod lag;
pub mod plan;
pub mod seek;
pub mod view;

use ottla_protocol::error::ErrorCode;

use crate::cluster::Cluster;
use crate::error::{Error, ErrorKind, Reason};

/// Converts a coordinator's error code for a group change into an error with a hint.
pub fn refused(cluster: &mut Cluster, group: &str, doing: &str, code: i16) -> Error {
    let conflict = |reason, what: String| {
        Error::new(reason, ErrorKind::Conflict, what)
            .why(format!("the broker returned {}", ErrorCode(code).name()))
    };
    let fault = match code {
        // A commit by a non-member gets UNKNOWN_MEMBER_ID if the group has members.
        25 | 68 | 113 => {
            let what = format!(
                "group \"{group}\" has members; {doing} is possible only while it is empty"
            );
            conflict(Reason::GroupNotEmpty, what).hint(format!(
                "stop the consumers, or `ottla group remove-member {group} --all` if they are gone"
            ))
        }
        69 => cluster.unknown_group(group),
        86 => {
            let what = format!("group \"{group}\" is still subscribed to that topic");
            conflict(Reason::GroupSubscribed, what)
                .hint("first stop the consumers that are subscribed to the topic")
        }
        code => Error::broker(&format!("{doing} of group \"{group}\""), code, None),
    };
    fault.code(ErrorCode(code))
}
