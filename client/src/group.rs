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
    let fault = match code {
        // A commit by a non-member gets UNKNOWN_MEMBER_ID if the group has members.
        25 | 68 | 113 => Error::new(
            Reason::GroupNotEmpty,
            ErrorKind::Conflict,
            format!("group \"{group}\" has members; {doing} is possible only while it is empty"),
        )
        .why(format!("the broker answered {}", error_name(code)))
        .hint(format!(
            "stop the consumers, or `ottla group remove-member {group} --all` if they are gone"
        )),
        69 => cluster.unknown_group(group),
        86 => Error::new(
            Reason::GroupSubscribed,
            ErrorKind::Conflict,
            format!("group \"{group}\" reads that topic"),
        )
        .why(format!("the broker answered {}", error_name(code)))
        .hint("stop the consumers that are subscribed to it first"),
        code => Error::broker(&format!("{doing} of group \"{group}\""), code, None),
    };
    fault.code(ErrorCode(code))
}

fn error_name(code: i16) -> &'static str {
    ErrorCode(code).name()
}
