//! A progress line on the terminal. Without a terminal, nothing is printed.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicUsize, Ordering};

/// Width of the bar, characters.
const WIDTH: usize = 30;
/// Maximum number of characters of a step's description.
const DESCRIPTION_CHARS_MAX: usize = 70;

/// The progress line.
pub(super) struct Progress {
    total: usize,
    done: AtomicUsize,
    shown: bool,
}

impl Progress {
    /// Creates the line for about `total` steps.
    pub(super) fn new(total: usize) -> Self {
        Self { total, done: AtomicUsize::new(0), shown: std::io::stderr().is_terminal() }
    }

    /// Shows the step that begins.
    pub(super) fn step(&self, description: &str) {
        let done = self.done.fetch_add(1, Ordering::Relaxed);
        if self.shown {
            // An error of the terminal must not stop the work.
            let _ = write!(std::io::stderr().lock(), "\r\x1b[2K{}", line(done, self.total, description));
        }
    }

    /// Clears the line.
    pub(super) fn end(&self) {
        if self.shown {
            let _ = write!(std::io::stderr().lock(), "\r\x1b[2K");
        }
    }
}

fn line(done: usize, total: usize, description: &str) -> String {
    let total = total.max(done + 1);
    let full = WIDTH * done / total;
    let description: String = description.chars().take(DESCRIPTION_CHARS_MAX).collect();
    format!("[{}{}] {}/{total} {description}", "=".repeat(full), " ".repeat(WIDTH - full), done + 1)
}

#[cfg(test)]
mod tests {
    use super::line;

    #[test]
    fn the_bar_fills_and_more_steps_than_planned_do_not_overfill_it() {
        assert_eq!(line(0, 2, "a"), format!("[{}] 1/2 a", " ".repeat(30)));
        assert_eq!(line(1, 2, "b"), format!("[{}{}] 2/2 b", "=".repeat(15), " ".repeat(15)));
        assert!(line(7, 2, &"x".repeat(500)).ends_with(&format!("8/8 {}", "x".repeat(70))));
    }
}
