//! The newest lines of the log, for `koios debug bundle`. They take at most `BYTES_MAX`.

use std::collections::VecDeque;

use parking_lot::Mutex;

const BYTES_MAX: usize = 512 << 10;

/// There is one for the process, as there is one log.
static RECENT: Mutex<RecentLogs> = Mutex::new(RecentLogs(VecDeque::new()));

struct RecentLogs(VecDeque<u8>);

impl RecentLogs {
    fn push(&mut self, line: &str, bytes_max: usize) {
        while !self.0.is_empty() && self.0.len() + line.len() > bytes_max {
            let oldest = self.0.iter().position(|byte| *byte == b'\n').map_or(self.0.len(), |at| at + 1);
            self.0.drain(..oldest);
        }
        self.0.extend(line.as_bytes());
    }
}

/// Keeps a line, which ends with a line break.
pub(crate) fn remember(line: &str) {
    RECENT.lock().push(line, BYTES_MAX);
}

/// The newest lines of the log as they were written, the oldest first.
pub fn recent_logs() -> Vec<u8> {
    RECENT.lock().0.clone().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_give_way_as_a_whole() {
        let mut logs = RecentLogs(VecDeque::new());
        ["one\n", "two\n", "three\n", "four\n"].iter().for_each(|line| logs.push(line, 14));
        assert_eq!(Vec::from(logs.0), b"three\nfour\n");
    }
}
