//! `ottla group remove-member`: removes members that stopped without leaving the group, mainly
//! static members. Members of the other protocols are removed only when their session expires.

use clap::{ArgGroup, Args};
use ottla_client::cluster::{accepted, group_id, str_bytes};
use ottla_client::group::view::{GroupView, MemberView};
use ottla_protocol::messages as api;

use crate::arguments::ClientArgs;
use crate::commands::{change_status, first_of};
use crate::fault::{Exit, Fault, Outcome};
use crate::output::{Table, cells};

const UNKNOWN_MEMBER_ID: i16 = 25;
/// The first LeaveGroup version that takes a list of members.
const MEMBERS_FROM: i16 = 3;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("who").required(true).args(["all", "member", "instance"])))]
pub(crate) struct RemoveMemberArgs {
    /// Name of the group
    group: String,
    /// Remove all members
    #[arg(long, conflicts_with_all = ["member", "instance"])]
    all: bool,
    /// Remove the member with this id; may be repeated
    #[arg(long, value_name = "MEMBER-ID")]
    member: Vec<String>,
    /// Remove the static member with this group.instance.id; may be repeated
    #[arg(long, value_name = "INSTANCE-ID")]
    instance: Vec<String>,
    /// The reason to record in the broker's log
    #[arg(long, default_value = "removed with ottla group remove-member")]
    reason: String,
    /// Show which members would be removed
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &RemoveMemberArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let group = args.group.as_str();
    let view = GroupView::of(&mut cluster, group)?;
    let leaving = chosen(args, &view)?;
    let id = cluster.coordinator(group)?;
    let version = cluster
        .connection(id)?
        .version_of::<api::LeaveGroupRequest>(i16::MAX)?;
    if version < MEMBERS_FROM {
        let what = format!("broker {id} is too old to let an admin client remove group members");
        return Err(Fault::new("E1103", Exit::Failed, what));
    }
    let mut codes = vec![0; leaving.len()];
    if !args.dry_run && !leaving.is_empty() {
        let build = |version| request(args, &leaving, version);
        let error = |response: &api::LeaveGroupResponse| response.error_code;
        let response = cluster.on_coordinator(group, i16::MAX, build, error)?;
        let doing = format!("removing members of group \"{group}\"");
        accepted(&doing, response.error_code, None)?;
        let answered = response.members.iter().map(|member| member.error_code);
        codes = answered
            .chain(std::iter::repeat(0))
            .take(leaving.len())
            .collect();
    }
    let mut table = Table::new(&["group", "member_id", "instance_id", "host", "status"]);
    let mut failures = Vec::new();
    for (member, code) in leaving.iter().zip(codes) {
        let status = change_status("REMOVED", code == 0, args.dry_run);
        table.row(cells![
            group,
            member.member_id,
            member.instance_id,
            member.host,
            status
        ]);
        if code != 0 {
            failures.push(not_removed(member, code));
        }
    }
    table.print(client.output);
    first_of(failures, leaving.len())
}

fn not_removed(member: &MemberView, code: i16) -> Fault {
    let fault = Fault::broker(&format!("removing {}", member.member_id), code, None);
    match (code, member.protocol) {
        (UNKNOWN_MEMBER_ID, Some(protocol)) if protocol != "classic" => fault.hint(format!(
            "a member that uses the {protocol} protocol cannot be removed; wait for its session to \
             time out"
        )),
        _ => fault,
    }
}

fn chosen<'a>(args: &RemoveMemberArgs, view: &'a GroupView) -> Outcome<Vec<&'a MemberView>> {
    if args.all {
        return Ok(view.members.iter().collect());
    }
    let find = |what: &str, id: &String, is: &dyn Fn(&MemberView) -> bool| {
        view.members
            .iter()
            .find(|member| is(member))
            .ok_or_else(|| {
                let what = format!("group \"{}\" has no {what} \"{id}\"", view.group);
                Fault::new("E1209", Exit::NotFound, what).hint(format!(
                    "`ottla group members {}` lists the members",
                    view.group
                ))
            })
    };
    let mut chosen = Vec::new();
    for id in &args.member {
        chosen.push(find("member", id, &|member| &member.member_id == id)?);
    }
    for id in &args.instance {
        let is = |member: &MemberView| member.instance_id.as_ref() == Some(id);
        chosen.push(find("instance", id, &is)?);
    }
    Ok(chosen)
}

fn request(
    args: &RemoveMemberArgs,
    leaving: &[&MemberView],
    version: i16,
) -> api::LeaveGroupRequest {
    let members = leaving.iter().map(|member| {
        api::leave_group_request::MemberIdentity::default()
            .with_member_id(str_bytes(&member.member_id))
            .with_group_instance_id(member.instance_id.as_deref().map(str_bytes))
            .with_reason((version >= 5).then(|| str_bytes(&args.reason)))
    });
    api::LeaveGroupRequest::default()
        .with_group_id(group_id(&args.group))
        .with_members(members.collect())
}
