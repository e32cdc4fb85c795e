//! Finds the topic that had a name at a given time. Several topics may have had it, and an undelete
//! gives it back to an older one, so the times of their creation do not tell.

use ottla_client::error::Outcome;

use crate::catalog::Catalog;
use crate::format::{Manifest, Topic};

/// Returns for each name the topic that had it at `time_ms`, or else the last one that had it
/// before. A manifest is read only if two topics have the same name.
pub(crate) fn holders<'a>(
    catalog: &Catalog,
    topics: impl IntoIterator<Item = &'a Topic>,
    time_ms: i64,
) -> Outcome<Vec<&'a Topic>> {
    let mut born = Vec::from_iter(topics.into_iter().filter(|it| it.created_ms() <= time_ms));
    born.sort_by(|a, b| a.name.cmp(&b.name));
    if born.windows(2).all(|pair| pair[0].name != pair[1].name) {
        return Ok(born);
    }
    let backup = catalog.last_intact(time_ms)?;
    let namesakes = born.chunk_by(|a, b| a.name == b.name);
    Ok(Vec::from_iter(
        namesakes.filter_map(|topics| holder(topics, &backup, time_ms)),
    ))
}

/// `backup` is the last one up to `time_ms`.
fn holder<'a>(namesakes: &[&'a Topic], backup: &Manifest, time_ms: i64) -> Option<&'a Topic> {
    // A topic had the name when it was created, and at each of its backups.
    let last_seen_ms = |topic: &&Topic| {
        let listed = backup.topics.iter().find(|it| it.id == topic.id);
        listed.map_or_else(|| topic.created_ms(), |it| it.until_ms)
    };
    let last = namesakes.iter().copied().max_by_key(last_seen_ms)?;
    // The name was free at that backup, so a topic that has later backups was undeleted since.
    let was_free = backup.settings.is_whole
        && last.until_ms < backup.time_ms
        && backup.lack_of(&last.name).is_none()
        && !backup.excluded.contains(&last.id);
    let later = namesakes.iter().copied();
    let later = later.filter(|it| was_free && it.until_ms >= time_ms);
    Some(later.max_by_key(last_seen_ms).unwrap_or(last))
}

#[cfg(test)]
mod tests {
    use ottla_protocol::types::TopicId;
    use ottla_store::fake::Fake;

    use super::*;

    fn id(created_ms: u64) -> TopicId {
        TopicId(uuid::Builder::from_unix_timestamp_millis(created_ms, &[0; 10]).into_uuid())
    }

    #[test]
    fn a_name_goes_to_a_new_topic_and_back_to_the_undeleted_one() {
        let catalog = Catalog::open_for(Fake::immediate("/a").store("test"), "cluster").unwrap();
        let old = id(500);
        let new = id(1500);
        for (time_ms, holder) in [
            (1000, Some(old)),
            (2000, Some(new)),
            (3000, None),
            (4000, Some(old)),
        ] {
            let topic = holder.map(|id| Topic {
                id,
                name: "t".to_owned(),
                since_ms: time_ms,
                until_ms: time_ms,
                ..Topic::default()
            });
            let mut manifest = Manifest {
                time_ms,
                topics: Vec::from_iter(topic),
                ..Manifest::default()
            };
            manifest.settings.is_whole = true;
            catalog.publish(manifest).unwrap();
        }
        let topics = catalog.newest().unwrap().topics;
        let at = |time_ms| holders(&catalog, &topics, time_ms).unwrap()[0].id;
        // The new topic may have existed after its last backup, so that time must be refused.
        let found = [1000, 1400, 1600, 2000, 2500, 3500, 4000, i64::MAX].map(at);
        assert_eq!(found, [old, old, new, new, new, old, old, old]);
    }
}
