//! Formats the tables of `kafka-consumer-groups` with the same columns and widths as Kafka. No I/O.

use ottla_client::group::lag::LagRow;
use ottla_client::group::view::{GroupView, MemberView};
use ottla_protocol::consumer_protocol::Assignment;

use crate::commands::scripts::commas;

/// A table that is built column by column.
pub(super) struct Columns<'a, R> {
    rows: &'a [R],
    /// The cells of each line, starting with the header line.
    lines: Vec<Vec<String>>,
}

impl<'a, R> Columns<'a, R> {
    pub(super) fn of(rows: &'a [R]) -> Self {
        Self {
            rows,
            lines: vec![Vec::new(); rows.len() + 1],
        }
    }

    /// Appends a column that is at least `width` wide. A width of 0 disables padding. A missing
    /// cell is shown as a dash.
    pub(super) fn with<C: ToString>(
        mut self,
        head: &str,
        width: usize,
        cell: impl Fn(&'a R) -> Option<C>,
    ) -> Self {
        let cells = self
            .rows
            .iter()
            .map(|row| cell(row).map_or_else(|| "-".into(), |cell| cell.to_string()));
        let cells = Vec::from_iter([head.to_owned()].into_iter().chain(cells));
        let widest = cells
            .iter()
            .map(|cell| cell.chars().count())
            .fold(width, usize::max);
        for (line, cell) in self.lines.iter_mut().zip(cells) {
            let blanks = if width == 0 {
                0
            } else {
                widest - cell.chars().count()
            };
            line.push(cell + &" ".repeat(blanks));
        }
        self
    }

    pub(super) fn text(&self) -> String {
        self.lines
            .iter()
            .map(|line| line.join(" ") + "\n")
            .collect()
    }
}

pub(super) fn offsets(view: &GroupView, rows: &[LagRow]) -> String {
    let owner = |row: &LagRow| view.owner(&row.topic, row.partition);
    Columns::of(rows)
        .with("GROUP", 15, |_| Some(&view.group))
        .with("TOPIC", 15, |row| Some(&row.topic))
        .with("PARTITION", 10, |row| Some(row.partition))
        .with("CURRENT-OFFSET", 15, |row| row.committed)
        .with("LOG-END-OFFSET", 15, |row| row.end)
        // Kafka's tool subtracts offsets, whether or not records exist at those offsets.
        .with("LAG", 15, |row| row.end?.checked_sub(row.committed?))
        .with("CONSUMER-ID", 15, |row| Some(&owner(row)?.member_id))
        .with("HOST", 15, |row| Some(&owner(row)?.host))
        .with("CLIENT-ID", 0, |row| Some(&owner(row)?.client_id))
        .text()
}

pub(super) fn members(view: &GroupView, verbose: bool) -> String {
    let count = |member: &MemberView| {
        member
            .assigned
            .iter()
            .flatten()
            .flat_map(|(_, all)| all)
            .count()
    };
    let mut table = Columns::of(&view.members)
        .with("GROUP", 15, |_| Some(&view.group))
        .with("CONSUMER-ID", 15, |member| Some(&member.member_id));
    if view
        .members
        .iter()
        .any(|member| member.instance_id.is_some())
    {
        table = table.with("GROUP-INSTANCE-ID", 17, |member| {
            member.instance_id.as_ref()
        });
    }
    table = table
        .with("HOST", 15, |member| Some(&member.host))
        .with("CLIENT-ID", 15, |member| Some(&member.client_id))
        .with("#PARTITIONS", if verbose { 15 } else { 16 }, |member| {
            Some(count(member))
        });
    if verbose {
        table = table
            .with("CURRENT-EPOCH", 15, |member| member.epoch)
            .with("CURRENT-ASSIGNMENT", 20, |member| {
                assignment(member.assigned.as_ref()?)
            })
            .with("TARGET-EPOCH", 15, |_| Some(view.epochs?.1))
            .with("TARGET-ASSIGNMENT", 20, |member| {
                assignment(member.target.as_ref()?)
            });
    }
    table.text()
}

fn assignment(assigned: &Assignment) -> Option<String> {
    let topics = assigned
        .iter()
        .map(|(topic, partitions)| format!("{topic}:{}", commas(partitions)));
    topics.reduce(|all, next| format!("{all};{next}"))
}

pub(super) fn state(view: &GroupView, verbose: bool) -> String {
    let coordinator = format!("{}  ({})", view.coordinator_address, view.coordinator);
    let mut table = Columns::of(std::slice::from_ref(view))
        .with("GROUP", 15, |it| Some(&it.group))
        .with("COORDINATOR (ID)", 25, |_| Some(&coordinator))
        .with("ASSIGNMENT-STRATEGY", 20, |it| {
            (!it.protocol.is_empty()).then_some(&it.protocol)
        })
        .with("STATE", 20, |it| Some(&it.state));
    if verbose {
        table = table.with("GROUP-EPOCH", 15, |it| Some(it.epochs?.0)).with(
            "TARGET-ASSIGNMENT-EPOCH",
            25,
            |it| Some(it.epochs?.1),
        );
    }
    table
        .with("#MEMBERS", 0, |it| Some(it.members.len()))
        .text()
}
