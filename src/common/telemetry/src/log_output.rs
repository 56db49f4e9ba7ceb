//! Writes the log to standard error. Every thread logs, so a reader that stops must not make them wait.
//!
//! There is no thread for this, because lines in its queue would be lost in a crash. What the reader does not take within
//! `TIMEOUT` is kept, and written with later lines. Nobody waits again until all of that is written.

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

const TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
/// While this many bytes are kept, further lines are dropped.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// A pipe that is ready takes this many bytes without blocking: `PIPE_BUF`.
const WRITE_BYTES_MAX: usize = if cfg!(target_os = "linux") { 4096 } else { 512 };

static OUTPUT: Mutex<LogOutput> = Mutex::new(LogOutput { kept: VecDeque::new(), dropped: 0 });

#[derive(Default)]
struct LogOutput {
    kept: VecDeque<u8>,
    dropped: u64,
}

impl LogOutput {
    fn write(&mut self, out: BorrowedFd<'_>, line: &str) {
        self.flush(out, Timespec::default());
        let timeout = if self.kept.is_empty() { TIMEOUT } else { Timespec::default() };
        if self.kept.len() >= KEPT_BYTES_MAX {
            self.dropped += 1;
        } else {
            self.kept.extend(line.as_bytes());
            self.flush(out, timeout);
        }
    }

    fn flush(&mut self, out: BorrowedFd<'_>, timeout: Timespec) {
        while !self.kept.is_empty() && poll(&mut [PollFd::new(&out, PollFlags::OUT)], Some(&timeout)) == Ok(1)
        {
            let bytes = self.kept.as_slices().0;
            match rustix::io::write(out, &bytes[..bytes.len().min(WRITE_BYTES_MAX)]) {
                // This also makes the next line contiguous, so that it is one write.
                Ok(count) if count == self.kept.len() => self.kept.clear(),
                Ok(count @ 1..) => drop(self.kept.drain(..count)),
                Ok(0) | Err(Errno::INTR | Errno::AGAIN) => return,
                // It is closed, or its disk is full.
                Err(_) => self.dropped += self.kept.drain(..).filter(|byte| *byte == b'\n').count() as u64,
            }
        }
    }
}

/// Writes a line, which ends with a line break.
pub(crate) fn write(line: &str) {
    OUTPUT.lock().write(std::io::stderr().as_fd(), line);
}

/// Number of lines that standard error did not take.
pub fn dropped_log_lines() -> u64 {
    OUTPUT.lock().dropped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_stops_gets_whole_lines_later_and_the_rest_is_counted() {
        let ((reader, writer), mut output) = (std::io::pipe().unwrap(), LogOutput::default());
        let line = |n: u64| format!("{n:9999}\n");
        (0..300).for_each(|n| output.write(writer.as_fd(), &line(n)));
        assert!((1..200).contains(&output.dropped), "{}", output.dropped);
        let read = std::thread::spawn(|| std::io::read_to_string(reader).unwrap());
        output.flush(writer.as_fd(), Timespec { tv_sec: 60, tv_nsec: 0 });
        output.write(writer.as_fd(), &line(300));
        drop(writer);
        assert!(read.join().unwrap() == String::from_iter((0..300 - output.dropped).chain([300]).map(line)));
    }

    #[test]
    fn lines_for_a_closed_reader_are_counted() {
        let (writer, mut output) = (std::io::pipe().unwrap().1, LogOutput::default());
        output.write(writer.as_fd(), "a\n");
        assert_eq!((output.dropped, output.kept.len()), (1, 0));
    }
}
