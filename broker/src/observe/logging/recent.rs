//! Keeps the most recent log lines in memory, for users without access to the process's output.

use std::collections::VecDeque;

use parking_lot::Mutex;

const LINES_MAX: usize = 1000;
/// Lines are never truncated, so that JSON stays valid. A long line evicts more of the older ones
/// instead.
const BYTES_MAX: usize = 512 * 1024;

static RECENT: Mutex<Lines> = Mutex::new(Lines::new());

/// Returns the most recent log lines, oldest first, without colour codes and line endings.
pub fn recent() -> Vec<String> {
    RECENT.lock().lines.iter().cloned().collect()
}

pub(super) fn keep(line: &str) {
    let line = without_colours(line);
    RECENT.lock().push(line);
}

struct Lines {
    lines: VecDeque<String>,
    bytes: usize,
}

impl Lines {
    const fn new() -> Lines {
        Lines {
            lines: VecDeque::new(),
            bytes: 0,
        }
    }

    fn push(&mut self, line: String) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > LINES_MAX || self.bytes > BYTES_MAX {
            self.bytes -= self.lines.pop_front().map_or(0, |oldest| oldest.len());
        }
    }
}

fn without_colours(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next();
    let rest = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
    first.into_iter().chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_go_when_there_are_too_many_or_too_long_ones() {
        let mut kept = Lines::new();
        (0..=LINES_MAX).for_each(|number| kept.push(number.to_string()));
        assert_eq!((kept.lines.len(), &*kept.lines[0]), (LINES_MAX, "1"));
        (0..3).for_each(|_| kept.push("x".repeat(BYTES_MAX / 2)));
        assert_eq!(kept.lines.len(), 2);
    }

    #[test]
    fn colours_are_left_out() {
        assert_eq!(
            without_colours("\x1b[33m WARN\x1b[0m no room"),
            " WARN no room"
        );
    }
}
