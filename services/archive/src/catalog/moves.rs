//! Reports that the writer of a branch has started at another place. It may have been a clone that
//! ran while its original was down, and then its records are in the original's branch.

use ottla_client::error::{Error, ErrorKind, Outcome, Reason};
use ottla_state::time_text;
use ottla_store::owner::Move;

use super::Catalog;

impl Catalog {
    /// Describes each move of this branch's writer by `until_ms` that no take-over has confirmed.
    pub fn move_notes(&self, until_ms: i64) -> Outcome<Vec<String>> {
        let moves = self.moves_ms().filter(|time_ms| *time_ms <= until_ms);
        moves.map(|time_ms| self.move_note(time_ms)).collect()
    }

    /// Fails if the branch ends soon after a move, and has a backup from before it. A writer that
    /// has gone on for longer counts as the original, as it does for deletions.
    pub(crate) fn check_no_recent_move(&self) -> Outcome {
        let mut why = Vec::new();
        for time_ms in self.moves_ms() {
            let last_ms = self.backup_before(i64::MAX)?.unwrap_or(0);
            if last_ms.saturating_sub(time_ms) < Move::WAIT_MS
                && self.backup_before(time_ms)?.is_some()
            {
                why.push(self.move_note(time_ms)?);
            }
        }
        if why.is_empty() {
            return Ok(());
        }
        let what = format!("the last records in {} may be a clone's", self.url());
        let hint = format!(
            "if a clone wrote them, pass that --at; if the cluster only moved, pass --branch {}",
            self.branch
        );
        Err(
            Error::new(Reason::AmbiguousBranch, ErrorKind::Conflict, what)
                .why(why.join("\n"))
                .hint(hint),
        )
    }

    fn moves_ms(&self) -> impl Iterator<Item = i64> {
        let all = self.owner().into_iter().flat_map(|it| &it.moves);
        all.filter(|it| it.branch == self.branch)
            .map(|it| it.time_ms)
    }

    fn backup_before(&self, time_ms: i64) -> Outcome<Option<i64>> {
        let last_ms = time_ms.saturating_sub(1).max(0);
        self.times(0..=last_ms)?.next_back().transpose()
    }

    fn move_note(&self, time_ms: i64) -> Outcome<String> {
        let earlier = match self.backup_before(time_ms)? {
            Some(backup_ms) => format!("--at {} gives the state before", time_text(backup_ms)),
            None => "the branch has no earlier backup".to_owned(),
        };
        Ok(format!(
            "the writer of branch {} started on other hosts or directories at {}, and no take-over \
             has confirmed it, so it may be a clone; {earlier}",
            self.branch,
            time_text(time_ms)
        ))
    }
}
