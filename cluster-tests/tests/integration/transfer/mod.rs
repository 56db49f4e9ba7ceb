//! `koios import`, `export`, `backup`, `restore` and `compare` with real nodes and servers.

mod backup;
mod files;
mod recovery_model;
mod refusals;
mod scheduled_backups;
mod servers;
mod skipping;

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicIsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use koios_cluster_tests::{NodeSpec, binary};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that scrapes nothing and takes imports. `config` is added to its configuration.
fn spec(name: &str, dir: &Path, config: &str) -> NodeSpec {
    let file = dir.join(format!("{name}.yml"));
    std::fs::write(&file, format!("global: {{external_labels: {{site: here}}}}\n{config}")).unwrap();
    NodeSpec::new(name, dir).config(&file).arg("--web.enable-admin-api")
}

/// `koios` with the words of `line` as arguments.
fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(binary::koios());
    command.args(line.split(' ')).current_dir(dir).env("NO_PROXY", "*").stdin(Stdio::null());
    command
}

/// Runs a command that must end with this status. Returns its standard error, followed by its standard output.
fn finish(command: &mut Command, status: i32) -> String {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert_eq!(output.status.code(), Some(status), "{command:?}: {text}");
    text
}

fn run(dir: &Path, line: &str, status: i32) -> String {
    finish(&mut command(dir, line), status)
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} is not all in:\n{text}");
}

/// The lines of OpenMetrics text that have a sample, sorted.
fn sample_lines(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines().filter(|line| line.contains("} ")));
    lines.sort_unstable();
    lines
}

/// Passes connections on to a server, but keeps back the response to one request.
struct Interrupter {
    address: SocketAddr,
    reached: mpsc::Receiver<()>,
}

impl Interrupter {
    /// The server gets request `number` of those that begin with `request`, but its client gets no response.
    fn start(server: SocketAddr, request: &'static str, number: isize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (address, (tell, reached)) = (listener.local_addr().unwrap(), mpsc::channel());
        let left = Arc::new(AtomicIsize::new(number));
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(server) else { continue };
                let (counted, left, tell) = (left.clone(), left.clone(), tell.clone());
                pass_on(&client, &server, move |bytes| {
                    counted.fetch_sub(bytes.starts_with(request.as_bytes()).into(), Ordering::SeqCst);
                    true
                });
                pass_on(&server, &client, move |_| {
                    left.compare_exchange(0, -1, Ordering::SeqCst, Ordering::SeqCst).is_err()
                        || tell.send(()).is_err()
                });
            }
        });
        Self { address, reached }
    }

    /// Runs a command until it waits for that response, and kills it.
    fn interrupt(&self, dir: &Path, line: &str) {
        let mut child = command(dir, line).spawn().unwrap();
        let reached = self.reached.recv_timeout(TIMEOUT);
        child.kill().unwrap();
        assert!(!child.wait().unwrap().success() && reached.is_ok(), "{line} was not interrupted");
    }
}

/// Copies the bytes for which `passes` is true, until the connection ends.
fn pass_on(from: &TcpStream, to: &TcpStream, passes: impl Fn(&[u8]) -> bool + Send + 'static) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    to.set_nodelay(true).unwrap();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if passes(&buffer[..length]) && to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
