//! Parses `-t TOPIC` and `-t TOPIC:0,2` into a set of partitions.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::cluster::offsets::At;
use ottla_client::cluster::{Cluster, name_of};

use crate::fault::{Exit, Fault, Outcome};

/// The selected partitions by topic. `None` selects all partitions of the topic.
pub(crate) type Scope = BTreeMap<String, Option<BTreeSet<i32>>>;

pub(crate) fn parse(texts: &[String]) -> Outcome<Scope> {
    let mut scope = Scope::new();
    for text in texts {
        // The name of a view may end with a time, which itself contains colons.
        let is_whole = |name: &str| {
            name.split_once('@')
                .is_none_or(|(_, cut)| !cut.contains('T') || cut.ends_with('Z'))
        };
        let (topic, partitions) = match text.rsplit_once(':').filter(|(name, _)| is_whole(name)) {
            None => (text.as_str(), None),
            Some((topic, list)) => {
                let numbers: Result<BTreeSet<i32>, _> = list
                    .split(',')
                    .map(|number| number.trim().parse())
                    .collect();
                let numbers = numbers.map_err(|_| {
                    Fault::usage(format!("\"{text}\" has an invalid partition list"))
                        .hint("use orders for all partitions of a topic, or orders:0,2 for some")
                })?;
                (topic, Some(numbers))
            }
        };
        match (scope.get_mut(topic), partitions) {
            (Some(Some(known)), Some(more)) => known.extend(more),
            (_, partitions) => drop(scope.insert(topic.to_owned(), partitions)),
        }
    }
    Ok(scope)
}

/// Returns every partition in the scope. Fails if one does not exist.
pub(crate) fn partitions(cluster: &mut Cluster, scope: &Scope) -> Outcome<BTreeSet<At>> {
    let names: Vec<String> = scope.keys().cloned().collect();
    let mut all = BTreeSet::new();
    for topic in cluster.existing_topics(&names)? {
        let name = name_of(&topic);
        let existing: BTreeSet<i32> = topic.partitions.iter().map(|p| p.partition_index).collect();
        let wanted = scope.get(name).cloned().flatten();
        let wanted = wanted.unwrap_or_else(|| existing.clone());
        if let Some(index) = wanted.difference(&existing).next() {
            let what = format!("topic \"{name}\" has no partition {index}");
            return Err(Fault::new("E1204", Exit::NotFound, what).hint(format!(
                "`ottla topic describe {name}` lists its partitions"
            )));
        }
        all.extend(wanted.into_iter().map(|index| (name.to_owned(), index)));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_may_name_some_of_their_partitions() {
        let texts = ["a", "b:0,2", "b:1"].map(str::to_owned);
        let scope = parse(&texts).unwrap();
        assert_eq!(scope["a"], None);
        assert_eq!(scope["b"], Some(BTreeSet::from([0, 1, 2])));
        let view = "a@2026-12-18T03:00:00Z";
        assert_eq!(parse(&[view.to_owned()]).unwrap()[view], None);
        assert_eq!(
            parse(&[format!("{view}:1")]).unwrap()[view],
            Some([1].into())
        );
        assert!(parse(&["a:x".to_owned()]).is_err());
    }
}
