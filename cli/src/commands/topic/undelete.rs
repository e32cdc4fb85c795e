//! `ottla topic deleted` and `ottla topic undelete`: list, purge and bring back deleted topics.

use clap::Args;
use ottla_admin::deleted_topics::{self, not_kept};
use ottla_client::values::show_time;
use ottla_protocol::types::TopicId;

use crate::arguments::ClientArgs;
use crate::commands::may_delete;
use crate::fault::Outcome;
use crate::output::{notice, table};

#[derive(Debug, Args)]
pub(crate) struct DeletedArgs {
    /// Remove the deleted topic with this id for good, and free its space
    #[arg(long, value_name = "ID", value_parser = topic_id, allow_hyphen_values = true)]
    purge: Option<TopicId>,
    /// Do not ask for confirmation
    #[arg(short, long, requires = "purge")]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UndeleteArgs {
    /// Name of the topic
    topic: String,
    /// Id of the topic, if several deleted topics had this name
    #[arg(long, value_parser = topic_id, allow_hyphen_values = true)]
    id: Option<TopicId>,
    /// Check that the topic can be undeleted, and change nothing
    #[arg(long)]
    dry_run: bool,
}

fn topic_id(text: &str) -> Result<TopicId, &'static str> {
    TopicId::parse(text).ok_or("a topic id has 22 characters; `ottla topic deleted` shows it")
}

pub(super) fn deleted(args: &DeletedArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let mut hidden = deleted_topics::kept(&mut cluster)?;
    let Some(id) = args.purge else {
        ottla_client::visibility::note_if_partial(&mut cluster)?;
        hidden.sort_by_key(|(_, _, deletion)| deletion.deleted_ms);
        let table = table! { for (id, partitions, deletion) in &hidden;
            "topic" => &*deletion.name,
            "id" => id.to_string(),
            "partitions" => partitions.len(),
            "deleted" => show_time(deletion.deleted_ms),
            "kept_until" => show_time(deletion.purge_ms),
        };
        table.print_or(client.output, "no deleted topic is kept");
        return Ok(());
    };
    let Some((_, _, deletion)) = hidden.iter().find(|(known, ..)| *known == id) else {
        return Err(not_kept(format!("no deleted topic has the id {id}")).into());
    };
    let name = &deletion.name;
    may_delete(&format!("the deleted topic {name} for good"), args.yes)?;
    deleted_topics::purge(&mut cluster, id)?;
    notice!("purged the deleted topic {name}");
    Ok(())
}

pub(super) fn undelete(args: &UndeleteArgs, client: &ClientArgs) -> Outcome {
    let mut cluster = client.connect()?;
    let name = &args.topic;
    let partitions = deleted_topics::undelete(&mut cluster, name, args.id, args.dry_run)?;
    if args.dry_run {
        notice!("topic {name} can be undeleted");
    } else {
        notice!("topic {name} is back, with its records, settings and committed offsets");
    }
    let offline = partitions.iter().filter(|one| one.leader.0 < 0).count();
    if offline > 0 {
        notice!("{offline} of its partitions have no leader; `ottla cluster health` says why");
    }
    Ok(())
}
