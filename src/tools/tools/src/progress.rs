//! The one progress bar of waiting and long work. It is drawn on standard error, and only where that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

/// A bar with the time that is left, or a spinner where the size of the work is not known. It is erased when dropped.
pub struct ProgressLine(ProgressBar);

impl ProgressLine {
    /// Starts to show `what`. `total` is the size of the work, in the unit of [`ProgressLine::set_done`].
    pub fn new(what: &str, total: Option<u64>) -> Self {
        let (bar, template) = match total {
            Some(total) => (ProgressBar::new(total), "{prefix} {bar:30} {percent:>3}% {eta} left {wide_msg}"),
            None => (ProgressBar::new_spinner(), "{spinner} {prefix} {elapsed} {wide_msg}"),
        };
        bar.set_style(
            ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar()),
        );
        bar.set_prefix(what.to_owned());
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(bar.with_finish(ProgressFinish::AndClear))
    }

    /// Counts work of an earlier run as done, so that it does not shorten the estimate of the time left.
    pub fn resume_at(&self, done: u64) {
        self.0.set_position(done);
        self.0.reset_eta();
    }

    /// Sets how much of the work is done.
    pub fn set_done(&self, done: u64) {
        self.0.set_position(done);
    }

    /// Counts the step before as done, and shows the one that begins. `total` is then the number of steps.
    pub fn begin_step(&self, description: String) {
        self.0.inc(u64::from(!self.0.message().is_empty()));
        self.set_message(description);
    }

    /// Sets the text behind the bar.
    pub fn set_message(&self, message: String) {
        let line = Vec::from_iter(message.split_whitespace()).join(" ");
        self.0.set_message(crate::output::printable(&line));
    }

    /// Prints a line to standard output without tearing the bar. A reader that has left is no error.
    pub fn print_result(&self, line: &str) {
        self.0.suspend(|| println!("{line}"));
    }

    /// Prints a line to standard error without tearing the bar.
    pub fn print(&self, line: &str) {
        self.0.suspend(|| eprintln!("{line}"));
    }
}
