//! The subcommands as people run them: in a shell, on a terminal and in pipes.

mod checks;
mod debug;
mod demo;
mod doctor;
mod help;
mod query;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use koios_cluster_tests::binary::koios;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A line for `sh`, in which `$K` is the program.
fn shell(dir: &Path, line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]).env_clear().env("PATH", koios_testing::search_path()).env("K", koios());
    command.current_dir(dir).stdin(Stdio::null());
    command
}

/// Exit status, standard output and standard error.
fn run(dir: &Path, line: &str) -> (i32, String, String) {
    let output = shell(dir, line).output().expect("sh runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

/// The standard output of a line that must succeed.
fn output(dir: &Path, line: &str) -> String {
    let (code, out, err) = run(dir, line);
    assert_eq!(code, 0, "{line}\n{out}{err}");
    out
}

/// As `shell`, on a terminal of 80 columns.
fn on_terminal(dir: &Path, line: &str) -> Command {
    koios_testing::require(&["script"]);
    let mut command = shell(dir, "exec script -qec \"stty cols 80 rows 24; $LINE\" /dev/null");
    command.env("LINE", line).env("TERM", "xterm");
    command
}

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text).expect("a file");
}

/// Passes connections on to `target` until the tests end, and replaces a text in both directions.
fn rewriting_proxy(target: SocketAddr, old: &'static str, new: &'static str) -> SocketAddr {
    let copy = move |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let mut buffer = [0; 16_384];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                let part = &buffer[..length];
                let at = part.windows(old.len()).position(|window| window == old.as_bytes());
                let rewritten = at.map(|at| [&part[..at], new.as_bytes(), &part[at + old.len()..]].concat());
                let _ = to.write_all(rewritten.as_deref().unwrap_or(part));
            }
            let _ = to.shutdown(Shutdown::Write);
        });
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(target).unwrap();
            copy(client.try_clone().unwrap(), server.try_clone().unwrap());
            copy(server, client);
        }
    });
    address
}
