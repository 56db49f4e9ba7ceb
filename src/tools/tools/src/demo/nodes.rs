//! The processes of the demo's nodes. They listen on loopback only, and get no setting from the environment.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::ToolResult;

/// The ports between the nodes are below those that the system gives to clients, so a killed node finds its own free.
const INNER_PORTS: std::ops::Range<u16> = 29_000..32_768;
/// Beginnings of the variables that could lead a node to a real cluster or collector.
const FOREIGN_VARIABLES: [&str; 3] = ["KOIOS", "KUBERNETES", "OTEL"];

/// It is killed when dropped.
pub(super) struct DemoNode {
    pub name: String,
    /// Address of HTTP.
    pub http: String,
    directory: PathBuf,
    args: Vec<String>,
    child: Option<Child>,
}

fn is_free(port: &u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, *port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

impl DemoNode {
    /// Three nodes in three zones that have not started. Their HTTP ports are the first free ones from `first_port` on.
    pub fn plan(directory: &Path, first_port: u16) -> ToolResult<Vec<Self>> {
        let http = Vec::from_iter((first_port..=u16::MAX).filter(is_free).take(3));
        // Demos that start together should look in different places.
        let inner = INNER_PORTS.skip(std::process::id() as usize % 360 * 10);
        let inner = Vec::from_iter(inner.filter(|port| !http.contains(port) && is_free(port)).take(6));
        if http.len() + inner.len() < 9 {
            return Err(format!(
                "too few ports of 127.0.0.1 are free from {first_port} on. Choose another --port"
            )
            .into());
        }
        let address = |port: &u16| format!("127.0.0.1:{port}");
        let seeds = Vec::from_iter(inner[3..].iter().map(address)).join(",");
        let node = |(at, zone): (usize, &str)| {
            let (name, http) = (format!("n{}", at + 1), address(&http[at]));
            let flags = format!(
                "--node.name={name} --zone={zone} --storage.path={name} --cluster.name=demo --join={seeds} \
                 --config.file=prometheus.yml --objstore.config-file=bucket.yml --web.listen-address={http} \
                 --grpc.listen-address={} --cluster.listen-address={}",
                address(&inner[at]),
                address(&inner[3 + at])
            );
            let args = flags.split(' ').map(str::to_owned).collect();
            Self { name, http, directory: directory.to_owned(), args, child: None }
        };
        Ok(["a", "b", "c"].into_iter().enumerate().map(node).collect())
    }

    pub fn start(&mut self) -> ToolResult {
        let spawn = || {
            let log = File::options().create(true).append(true).open(self.log())?;
            let mut command = Command::new(std::env::current_exe()?);
            for (name, _) in std::env::vars_os() {
                if FOREIGN_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start)) {
                    command.env_remove(name);
                }
            }
            command.args(&self.args).current_dir(&self.directory).env("TMPDIR", &self.directory);
            // In a group of its own, the node does not get the Ctrl-C of the terminal.
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0);
            super::system::end_with_this_thread(&mut command).spawn()
        };
        self.child = Some(spawn().map_err(|e| format!("{} does not start: {e}", self.name))?);
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// With SIGKILL, as in a power failure.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// A message, once, if the process has ended without `kill`.
    pub fn unexpected_end(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(format!(
            "{} has ended ({status}). The last line of its log: {}",
            self.name,
            self.last_log_line()
        ))
    }

    pub fn last_log_line(&self) -> String {
        std::fs::read_to_string(self.log())
            .unwrap_or_default()
            .lines()
            .next_back()
            .unwrap_or_default()
            .to_owned()
    }

    fn log(&self) -> PathBuf {
        self.directory.join(format!("{}.log", self.name))
    }
}

impl Drop for DemoNode {
    fn drop(&mut self) {
        self.kill();
    }
}
