//! Generates and checks the page with the matrix of clients and scenarios.
//!
//! The page is built from the results of a run. A cell that was not run keeps its previous content,
//! so running a single client, or running without Java, changes no other cell.

use crate::clients::CLIENTS;
use crate::groups::clients::GROUP_CLIENTS;
use crate::groups::scenarios::GroupScenario;
use crate::scenario::Scenario;
use ottla_testkit::process::root;
use std::collections::BTreeSet;
use std::path::PathBuf;

const WORKS: &str = "yes";
const CANNOT: &str = "-";
const UNKNOWN: &str = "not checked";

/// The cells that ran and passed, by client and scenario.
#[derive(Default)]
pub struct Results {
    works: BTreeSet<(&'static str, &'static str)>,
}

impl Results {
    pub fn add(&mut self, client: &'static str, scenario: &'static str) {
        self.works.insert((client, scenario));
    }

    pub fn is_empty(&self) -> bool {
        self.works.is_empty()
    }
}

/// One row of a matrix: a client and the scenarios that it supports.
struct Row {
    name: &'static str,
    title: &'static str,
    how: &'static str,
    can: Vec<&'static str>,
}

/// A matrix: the heading of its client column, its rows, and its scenario columns with their
/// descriptions.
struct Table {
    corner: &'static str,
    rows: Vec<Row>,
    columns: Vec<(&'static str, &'static str)>,
}

fn clients() -> Table {
    let rows = CLIENTS.iter().map(|client| Row {
        name: client.name,
        title: client.title,
        how: client.how,
        can: client.scenarios.iter().map(|s| s.name()).collect(),
    });
    Table {
        corner: "client",
        rows: rows.collect(),
        columns: Scenario::ALL.map(|s| (s.name(), s.description())).into(),
    }
}

fn members() -> Table {
    let rows = GROUP_CLIENTS.iter().map(|client| Row {
        name: client.name,
        title: client.title,
        how: client.how,
        can: client.scenarios.iter().map(|s| s.name()).collect(),
    });
    Table {
        corner: "group member",
        rows: rows.collect(),
        columns: GroupScenario::ALL
            .map(|s| (s.name(), s.description()))
            .into(),
    }
}

pub fn page_path() -> PathBuf {
    root().join("docs/reference/clients.md")
}

/// Returns the page updated with this run's results. `before` is the current page.
pub fn page(results: &Results, before: &str) -> String {
    let [clients, members] = [clients(), members()];
    let mut page = String::from(HEAD);
    page.push_str(&clients.matrix(results, before));
    page.push_str(BETWEEN);
    page.push_str(&members.matrix(results, before));
    page.push_str(KNOWN_FAULTS);
    page.push_str("\n## What the scenarios check\n\n");
    page.push_str(&clients.legend());
    page.push_str("\nOf consumer groups:\n\n");
    page.push_str(&members.legend());
    page.push_str("\n## How the clients are run\n\n");
    page.push_str(&clients.how());
    page.push_str("\nAs members of groups, each in a process of its own:\n\n");
    page.push_str(&members.how());
    page
}

impl Table {
    fn matrix(&self, results: &Results, before: &str) -> String {
        let names: Vec<&str> = self.columns.iter().map(|(name, _)| *name).collect();
        let mut text = format!("| {} | {} |\n", self.corner, names.join(" | "));
        text.push_str(&format!("| --- |{}\n", " --- |".repeat(names.len())));
        for row in &self.rows {
            let cells = names
                .iter()
                .map(|name| self.cell(results, before, row, name));
            let cells: Vec<String> = cells.collect();
            text.push_str(&format!("| {} | {} |\n", row.title, cells.join(" | ")));
        }
        text
    }

    fn cell(&self, results: &Results, before: &str, row: &Row, scenario: &'static str) -> String {
        if !row.can.contains(&scenario) {
            return CANNOT.into();
        }
        if results.works.contains(&(row.name, scenario)) {
            return WORKS.into();
        }
        self.earlier_cell(before, row.title, scenario)
            .unwrap_or(UNKNOWN)
            .into()
    }

    /// Returns a cell's content in the current page, if the page has that table, row and column.
    fn earlier_cell<'a>(&self, page: &'a str, title: &str, scenario: &str) -> Option<&'a str> {
        let cells = |line: &'a str| line.split('|').map(str::trim).collect::<Vec<_>>();
        let mut lines = page.lines();
        let corner = format!("| {} |", self.corner);
        let header = cells(lines.find(|line| line.starts_with(&corner))?);
        let column = header.iter().position(|name| *name == scenario)?;
        let mut table = lines.take_while(|line| line.starts_with('|'));
        let row = cells(table.find(|line| line.starts_with(&format!("| {title} |")))?);
        let cell = *row.get(column)?;
        (cell != CANNOT).then_some(cell)
    }

    fn legend(&self) -> String {
        let lines = self.columns.iter();
        lines
            .map(|(name, description)| format!("- `{name}`: {description}\n"))
            .collect()
    }

    fn how(&self) -> String {
        let lines = self.rows.iter();
        lines
            .map(|row| format!("- {}: {}\n", row.title, row.how))
            .collect()
    }
}

const HEAD: &str = "\
# Clients that were checked

Each row is an unmodified, published client. Each cell is a scenario that the test suite runs with
that client against a real broker. `UPDATE=1 scripts/compat` writes this page, and CI
checks that it is current.

\"yes\" means that the scenario passes, \"-\" that the client lacks the feature, and \"not checked\"
that the scenario has not been run.

## Producers, consumers, administration

In these scenarios, consumers assign their partitions manually.

";

const BETWEEN: &str = "
## Consumer groups

In these scenarios the clients are members of consumer groups. Each member is a separate process,
which the test controls, kills or stops. The test reads the committed offsets with another client.

";

const KNOWN_FAULTS: &str = "
## Known faults of clients

- After all brokers were down, librdkafka 2.16 can hang in `send_offsets_to_transaction`, inside its
  own rebootstrap. `metadata.recovery.strategy=none` avoids it.
- After an abort, librdkafka can use the sequence number of an unacknowledged batch again. Ottla
  refuses the new batch (UNKNOWN_PRODUCER_ID), so the commit fails: abort, and try again.
- With a short `autocommit` interval and the classic protocol, @platformatic/kafka 1.35.0 commits
  while it joins, and joins again for each refused commit. The group can then rebalance until a
  member's stream ends, with Apache Kafka, too. The tests commit only between rebalances.

Flink is checked by [a recipe of its own](../use/flink.md).
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_that_was_not_run_keeps_what_the_page_said() {
        for table in [clients(), members()] {
            let row = &table.rows[0];
            let (ran, other) = (row.can[0], row.can[1]);
            let mut results = Results::default();
            let empty = page(&results, "");
            assert_eq!(table.earlier_cell(&empty, row.title, ran), Some(UNKNOWN));
            results.add(row.name, ran);
            let first = page(&results, &empty);
            assert_eq!(table.earlier_cell(&first, row.title, ran), Some(WORKS));
            assert_eq!(table.earlier_cell(&first, row.title, other), Some(UNKNOWN));
            assert_eq!(page(&Results::default(), &first), first);
        }
    }
}
