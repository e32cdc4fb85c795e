//! Sets of records, with the offsets of each partition.

use ottla_state::Offsets;

pub(crate) type Records = Vec<Offsets>;

pub(crate) fn count(records: &[Offsets]) -> u64 {
    records.iter().map(Offsets::len).sum()
}

pub(crate) fn has(records: &[Offsets], partition: i32, offset: i64) -> bool {
    records
        .get(partition as usize)
        .is_some_and(|it| it.contains(offset))
}

pub(crate) fn of_partition(records: &mut Records, partition: i32) -> &mut Offsets {
    let at = partition as usize;
    records.resize_with(records.len().max(at + 1), Offsets::default);
    &mut records[at]
}

pub(crate) fn add(records: &mut Records, others: &[Offsets]) {
    for (partition, offsets) in (0..).zip(others) {
        *of_partition(records, partition) |= offsets;
    }
}

pub(crate) fn common(these: &[Offsets], those: &[Offsets]) -> Records {
    these.iter().zip(those).map(|(a, b)| a & b).collect()
}

pub(crate) fn without(these: &[Offsets], those: &[Offsets]) -> Records {
    let none = Offsets::default();
    let all = these.iter().enumerate();
    all.map(|(at, it)| it - those.get(at).unwrap_or(&none))
        .collect()
}

/// Removes and returns the first records in the order of partition and offset.
pub(crate) fn take(records: &mut [Offsets], mut most: u64) -> Records {
    let take_from = |offsets: &mut Offsets| {
        let end = (offsets.len() > most)
            .then(|| offsets.iter_from(0).nth(most as usize))
            .flatten();
        let rest = end.map(|end| offsets.clone().from(end)).unwrap_or_default();
        let taken = &*offsets - &rest;
        *offsets = rest;
        most -= taken.len();
        taken
    };
    records.iter_mut().map(take_from).collect()
}
