//! Admin operations on a group of any type: describing its members, computing its lag, and
//! resetting its offsets.

pub mod configs;
pub mod lag;
pub mod offsets;
pub mod plan;
pub mod seek;
pub mod view;

use ottla_protocol::error::ErrorCode;

use crate::cluster::Cluster;
use crate::error::{Error, ErrorKind, Reason};

/// Builds the error for a group of another type that was named as a share group.
pub fn not_a_share_group(group: &str) -> Error {
    let what = format!("group \"{group}\" is not a share group");
    Error::new(Reason::GroupProtocolMismatch, ErrorKind::Conflict, what)
        .why("groups of all types use one set of names, and a group cannot become a share group")
        .hint("choose another name; `ottla group list` shows the type of each group")
}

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
            let hint = match view::GroupView::of(cluster, group).map(|view| view.kind) {
                Ok("share" | "streams") => {
                    "stop the members; one that is gone is removed when its session times out"
                        .to_owned()
                }
                _ => format!(
                    "stop the consumers, or `ottla group remove-member {group} --all` if they are \
                     gone"
                ),
            };
            conflict(Reason::GroupNotEmpty, what).hint(hint)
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
