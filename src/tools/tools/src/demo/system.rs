//! What the demo needs of the operating system: keys without Enter, and children that end with it.
//!
//! `unsafe` is needed to call the C library for the mode of the terminal, and to run code between fork and exec.

#![allow(unsafe_code)]

use std::io::{IsTerminal as _, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use libc::{STDIN_FILENO, TCSANOW};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::sync::mpsc;

/// Ctrl-D. It is also sent when the terminal is closed.
pub(super) const END_OF_INPUT: u8 = 4;

/// The earlier mode of the terminal, which is restored when this is dropped.
pub(super) struct TerminalMode(Option<libc::termios>);

impl Drop for TerminalMode {
    fn drop(&mut self) {
        if let Some(mode) = self.0.as_ref().filter(|_| is_in_foreground()) {
            // SAFETY: the pointer is valid during the call.
            unsafe { libc::tcsetattr(STDIN_FILENO, TCSANOW, mode) };
        }
    }
}

/// A job in the background is stopped if it reads the terminal or changes its mode.
fn is_in_foreground() -> bool {
    // SAFETY: neither function has preconditions.
    let (foreground, own) = unsafe { (libc::tcgetpgrp(STDIN_FILENO), libc::getpgrp()) };
    foreground == own || foreground == -1
}

/// The bytes of standard input as they come. The end of a pipe or a file is not reported, so the demo goes on.
pub(super) fn read_keys() -> std::io::Result<(TerminalMode, mpsc::Receiver<u8>)> {
    let (sender, keys) = mpsc::channel(16);
    let (is_terminal, mut earlier) = (std::io::stdin().is_terminal(), TerminalMode(None));
    if is_terminal && !is_in_foreground() {
        return Ok((earlier, keys));
    }
    // SAFETY: zeros are a valid `termios`, and the pointers are valid during the calls.
    unsafe {
        let mut mode: libc::termios = std::mem::zeroed();
        if is_terminal && libc::tcgetattr(STDIN_FILENO, &raw mut mode) == 0 {
            earlier.0 = Some(mode);
            mode.c_lflag &= !(libc::ICANON | libc::ECHO);
            (mode.c_cc[libc::VMIN], mode.c_cc[libc::VTIME]) = (1, 0);
            libc::tcsetattr(STDIN_FILENO, TCSANOW, &raw const mode);
        }
    }
    std::thread::Builder::new().name("keys".to_owned()).spawn(move || {
        let mut all =
            std::io::stdin().lock().bytes().map_while(Result::ok).chain(is_terminal.then_some(END_OF_INPUT));
        all.try_for_each(|key| sender.blocking_send(key))
    })?;
    Ok((earlier, keys))
}

/// Has the kernel kill the child when the thread that starts it ends, for whatever reason.
pub(super) fn end_with_this_thread(command: &mut Command) -> &mut Command {
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::KILL))?)) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn a_child_ends_with_its_parent() {
        let start = || end_with_this_thread(Command::new("sh").stdin(std::process::Stdio::piped())).spawn();
        let mut child = std::thread::spawn(start).join().unwrap().unwrap();
        // The shell waits for commands while this is open.
        let _input = child.stdin.take();
        assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
    }
}
