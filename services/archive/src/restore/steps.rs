//! Executes a restore plan. Every step is idempotent. No topic accepts producers until all topics
//! have their records and group offsets. Settings that could throttle or lock out the restore
//! itself are applied last.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;

use ottla_client::cluster::committed::NON_MEMBER;
use ottla_client::cluster::{ClientOptions, Cluster, accepted, str_bytes};
use ottla_client::configuration::{self, Resource};
use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_client::group::configs;
use ottla_client::group::offsets::OffsetKind;
use ottla_client::mirror::MIRROR_OF;
use ottla_client::{acls, owner, quotas, topics, users};
use ottla_protocol::error::ErrorCode;
use ottla_protocol::messages::create_topics_request::CreatableTopic;
use ottla_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse, GroupId};
use ottla_protocol::owner::OWN_CLIENT_PREFIX;
use ottla_security::acl::{Acls, ResourceType};
use ottla_security::filter::creatable;
use parking_lot::Mutex;

use super::RestoreRequest;
use super::attach::create_topic;
use super::copy::Job;
use super::plan::{GroupPlan, Plan, Stage, TopicPlan, Wait};
use super::target::PROGRESS_GROUP_PREFIX;
use crate::catalog::Catalog;
use crate::parallel::on_threads;
use crate::settings::{Configs, Settings};

const TOPICS_AT_ONCE: usize = 50;

pub enum Event {
    /// This many more bytes of objects have been written to the cluster.
    Copied(u64),
    /// Something in the plan could not be restored.
    Missing(String),
}

/// Executes the plan, which must have no obstacles. Returns what the plan or the restore has
/// skipped: the restore is complete only if that is nothing.
pub fn execute(
    plan: &Plan,
    catalog: &Catalog,
    options: &ClientOptions,
    request: &RestoreRequest,
    notify: &(dyn Fn(Event) + Sync),
) -> Outcome<BTreeSet<String>> {
    assert!(plan.obstacles.is_empty());
    let missing = Mutex::new(BTreeSet::from_iter(plan.missing.iter().cloned()));
    // A retry meets the same damage again.
    let notify_once = |event: Event| {
        let is_new = match &event {
            Event::Missing(what) => missing.lock().insert(what.clone()),
            Event::Copied(_) => true,
        };
        if is_new {
            notify(event);
        }
    };
    let notify = &notify_once;
    let catalog = &catalog.reusing_memory();
    if let Some(kafka) = &plan.kafka {
        super::kafka::execute(plan, kafka, catalog, options, request, notify)?;
        return Ok(std::mem::take(&mut *missing.lock()));
    }
    let mut options = options.clone();
    if plan.wait != Wait::None && !options.client_id.starts_with(OWN_CLIENT_PREFIX) {
        options.client_id.insert_str(0, OWN_CLIENT_PREFIX);
    }
    let connect = || Cluster::connect(options.clone());
    begin(&mut connect()?, catalog, plan)?;
    let is_aborted = &AtomicBool::new(false);
    let mut jobs = Vec::new();
    let mut filled = Vec::new();
    for topic in &plan.topics {
        let own = (0..).zip(&topic.source.logs).map(|(partition, log)| Job {
            catalog,
            archived_name: &topic.source.name,
            log,
            at: (topic.name.clone(), partition),
            allow_missing: request.allow_missing,
            attached_to: topic.attached.as_ref().map_or(0, |it| it.end(partition)),
            notify,
            is_aborted,
        });
        match topic.stage {
            Stage::Filled => filled.extend(own),
            _ => jobs.extend(own),
        }
    }
    let check = |_: &mut (), job: &Job<'_>| job.report_damage(&job.log.parts);
    on_threads(&filled, request.parallel, || Ok(()), check)?;
    // Start with the largest partition, so that it is not copied alone at the end.
    jobs.sort_by_cached_key(|job| std::cmp::Reverse(job.log.size_bytes()));
    while !jobs.is_empty() {
        on_threads(&jobs, request.parallel, connect, |cluster, job| {
            job.run(cluster)
        })?;
        // Check the end offsets again: a broker that crashed in the meantime may have lost records
        // that it acknowledged without an fsync.
        let mut cluster = connect()?;
        let all = BTreeSet::from_iter(jobs.iter().map(|job| job.at.clone()));
        let leaders = cluster.leaders(&all.iter().map(|at| at.0.clone()).collect())?;
        let ends = cluster.mirror_ends(&leaders, &all);
        jobs.retain(
            |job| !matches!(ends.get(&job.at), Some(Ok(end)) if *end == job.log.offsets.end),
        );
    }
    finish(&mut connect()?, plan, notify)?;
    Ok(std::mem::take(&mut *missing.lock()))
}

/// Creates the new topics among `all` that are only copied. Returns the errors of those that were
/// rejected.
pub(super) fn create(
    cluster: &mut Cluster,
    all: &[TopicPlan],
    dry_run: bool,
) -> Outcome<Vec<Error>> {
    let new = all
        .iter()
        .filter(|topic| topic.stage == Stage::New && topic.attached.is_none())
        .map(creatable_topic);
    let mut refusals = Vec::new();
    for some in Vec::from_iter(new).chunks(TOPICS_AT_ONCE) {
        for response in topics::create_all(cluster, some.to_vec(), dry_run)?.topics {
            refusals.extend(topics::created(&response).err());
        }
    }
    Ok(refusals)
}

/// Like [`create`], for the topics with attached objects. Without a catalog it is a dry run.
pub(super) fn attach(
    cluster: &mut Cluster,
    catalog: Option<&Catalog>,
    all: &[TopicPlan],
) -> Outcome<Vec<Error>> {
    let mut refusals = Vec::new();
    for topic in all.iter().filter(|topic| topic.stage == Stage::New) {
        if let Some(attached) = &topic.attached {
            let new = creatable_topic(topic);
            refusals.extend(create_topic(
                cluster,
                catalog,
                new,
                &topic.source,
                attached,
            )?);
        }
    }
    Ok(refusals)
}

fn creatable_topic(topic: &TopicPlan) -> CreatableTopic {
    let mut configs = Vec::from_iter(topic.configs.clone());
    configs.push((MIRROR_OF.to_owned(), topic.mark.to_string()));
    let partitions = topic.source.logs.len() as i32;
    topics::new_topic(&topic.name, partitions, topic.replication_factor, &configs)
}

fn begin(cluster: &mut Cluster, catalog: &Catalog, plan: &Plan) -> Outcome {
    // Update the retention of partly restored topics, because their records have aged since the
    // first attempt.
    for topic in plan
        .topics
        .iter()
        .filter(|topic| topic.stage == Stage::Begun)
    {
        let limits = topic
            .configs
            .iter()
            .filter(|(key, _)| key.starts_with("retention."));
        let limits = BTreeMap::from_iter(limits.map(|(key, to)| (key.clone(), Some(to.clone()))));
        if !limits.is_empty() {
            configuration::change(&Resource::Topic(&topic.name), &limits, false, cluster)?;
        }
    }
    let mut refusals = create(cluster, &plan.topics, false)?;
    refusals.extend(attach(cluster, Some(catalog), &plan.topics)?);
    refusals.pop().map_or(Ok(()), Err)
}

pub(super) fn finish(cluster: &mut Cluster, plan: &Plan, notify: &dyn Fn(Event)) -> Outcome {
    let settings = &plan.settings;
    // Create all ACLs in one request: the first ACL may revoke the permission to create the second.
    let add_acls = |cluster: &mut Cluster| match &settings.acls[..] {
        [] => Ok(()),
        all => acls::create(cluster, &Vec::from_iter(all.iter().flat_map(creatable))),
    };
    // The ACLs may revoke the permission for this, so it comes before them.
    let admit_clients = |cluster: &mut Cluster| match plan.wait {
        Wait::Ends => owner::end_wait(cluster),
        Wait::None | Wait::Continues => Ok(()),
    };
    for (group, keys) in &plan.group_configs {
        set_group_keys(cluster, group, keys, notify)?;
    }
    if plan.topics.is_empty() {
        apply(cluster, settings, notify)?;
        admit_clients(cluster)?;
        return add_acls(cluster);
    }
    let progress_group = format!("{PROGRESS_GROUP_PREFIX}{}", plan.time_ms);
    let mark = |topic: &TopicPlan| ((topic.name.clone(), 0), (0, topic.mark.to_string()));
    let marks = GroupPlan {
        kind: OffsetKind::Committed,
        positions: plan.topics.iter().map(mark).collect(),
    };
    for (group, planned) in plan.groups.iter().chain([(&progress_group, &marks)]) {
        set_positions(cluster, group, planned, notify)?;
    }
    for topic in &plan.topics {
        cluster.release(&topic.name)?;
    }
    apply(cluster, settings, notify)?;
    admit_clients(cluster)?;
    let mut new = Acls::default();
    for acl in &settings.acls {
        new.insert(acl.clone());
    }
    if new
        .of(ResourceType::Group, &progress_group)
        .next()
        .is_none()
    {
        add_acls(cluster)?;
        delete_progress_group(cluster, &progress_group);
        return Ok(());
    }
    // The new ACLs may forbid deleting the group, so delete it first. After that, repeating the
    // command no longer resumes the restore.
    delete_progress_group(cluster, &progress_group);
    if let Err(error) = add_acls(cluster) {
        let why = error.why.unwrap_or(error.what);
        notify(Event::Missing(format!(
            "ACLs: {why}; {}",
            plan.without_topics()
        )));
    }
    Ok(())
}

/// Sets the keys for which the group has no value of its own.
fn set_group_keys(
    cluster: &mut Cluster,
    group: &str,
    keys: &Configs,
    notify: &dyn Fn(Event),
) -> Outcome {
    let refused = configs::read(cluster, group).and_then(|own| {
        let unset = keys
            .iter()
            .filter(|(key, _)| !matches!(own.get(*key), Some(Some(_))));
        let changed = unset.map(|(key, value)| (key.clone(), Some(value.clone())));
        configs::change_accepted(cluster, group, &changed.collect())
    });
    let refused = match refused {
        Err(error) if error.kind == ErrorKind::AccessDenied => {
            vec![format!(
                "the settings of group \"{group}\": {}",
                error.summary()
            )]
        }
        other => other?,
    };
    refused.into_iter().map(Event::Missing).for_each(notify);
    Ok(())
}

/// Sets a group's positions. The coordinator refuses that if the group has gained members since the
/// plan was made.
pub(super) fn set_positions(
    cluster: &mut Cluster,
    group: &str,
    GroupPlan { kind, positions }: &GroupPlan,
    notify: &dyn Fn(Event),
) -> Outcome {
    if *kind == OffsetKind::Committed {
        let code = cluster.commit_with_metadata(group, NON_MEMBER, positions)?;
        if code == ErrorCode::UNKNOWN_MEMBER_ID.0 {
            let what = format!("group \"{group}\" has gained members during the restore");
            let error = Error::new(Reason::RestoreGroupActive, ErrorKind::Conflict, what);
            return Err(error
                .why("they have begun without the restored offsets")
                .hint("stop the group's consumers, and run the restore again"));
        }
        return accepted(&format!("committing for group \"{group}\""), code, None);
    }
    let starts = positions
        .iter()
        .map(|(at, (start, _))| (at.clone(), *start));
    let code = match cluster.alter_share_offsets(group, &starts.collect()) {
        Err(error) if error.reason == Reason::UnsupportedApi => ErrorCode::UNSUPPORTED_VERSION.0,
        other => other?,
    };
    if code == ErrorCode::UNSUPPORTED_VERSION.0 {
        notify(Event::Missing(format!(
            "the start offsets of group \"{group}\": share groups are not enabled in this cluster"
        )));
        return Ok(());
    }
    let doing = format!("setting the start offsets of group \"{group}\"");
    accepted(&doing, code, None)
}

pub(super) fn delete_progress_group(cluster: &mut Cluster, progress_group: &str) {
    let request =
        DeleteGroupsRequest::default().with_groups_names(vec![GroupId(str_bytes(progress_group))]);
    let code =
        |response: &DeleteGroupsResponse| response.results.first().map_or(0, |one| one.error_code);
    let deleted = cluster.on_coordinator(progress_group, i16::MAX, |_| request.clone(), code);
    if !deleted.is_ok_and(|response| code(&response) == 0) {
        cluster.log_notice(&format!(
            "could not delete group \"{progress_group}\"; it is no longer needed, and can be \
             deleted"
        ));
    }
}

fn apply(cluster: &mut Cluster, settings: &Settings, notify: &dyn Fn(Event)) -> Outcome {
    for (key, value) in &settings.cluster {
        let changed = [(key.clone(), Some(value.clone()))].into();
        match configuration::change(&Resource::Cluster, &changed, false, cluster) {
            // The setting may refer to a listener or a file that these brokers do not have.
            Err(error) if error.kind == ErrorKind::InvalidInput && !error.is_retriable() => {
                notify(Event::Missing(format!(
                    "{key}={value}: {}",
                    error.why.unwrap_or(error.what)
                )));
            }
            other => other?,
        }
    }
    for user in &settings.users {
        users::import(cluster, user)?;
    }
    for same in settings.quotas.chunk_by(|a, b| a.entity == b.entity) {
        quotas::alter(cluster, &same[0].entity, same, false)?;
    }
    Ok(())
}
