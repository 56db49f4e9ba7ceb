//! One Koios process.

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use koios_model::failpoint;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, WaitId, WaitIdOptions, getrlimit, kill_process, prlimit, waitid,
};

use crate::api::Api;
use crate::binary::{RECOVER_AFTER_VARIABLE, koios, require_debug_build};
use crate::netns::NetNamespace;
use crate::{block_checker, free_ports, within};

/// Environment variables that a release build ignores.
const DEBUG_VARIABLES: [&str; 5] = [
    failpoint::VARIABLE,
    failpoint::STOP_VARIABLE,
    failpoint::PANIC_VARIABLE,
    crate::panics::DIRECTORY_VARIABLE,
    RECOVER_AFTER_VARIABLE,
];

/// Sends a signal, named as for `kill`, which not every machine has.
pub(crate) fn send_signal(child: &Child, name: &str) {
    let signal = match name {
        "-CONT" => Signal::CONT,
        "-HUP" => Signal::HUP,
        "-INT" => Signal::INT,
        "-KILL" => Signal::KILL,
        "-STOP" => Signal::STOP,
        "-TERM" => Signal::TERM,
        "-USR2" => Signal::USR2,
        _ => panic!("unknown signal {name}"),
    };
    kill_process(Pid::from_child(child), signal).unwrap_or_else(|e| panic!("{name} to {}: {e}", child.id()));
    if signal == Signal::STOP {
        // On a busy machine, other threads go on answering until one has taken the signal.
        let states = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(child)), states).expect("the process stops");
    }
}

/// How to start a node; also used to restart it.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    /// Name of the node.
    pub name: String,
    /// IP address of all three ports.
    pub ip: IpAddr,
    /// Another address at which HTTP listens.
    pub web_ip: Option<IpAddr>,
    /// Whether flags name the gRPC and cluster ports too.
    pub names_all_ports: bool,
    /// HTTP, gRPC and cluster ports.
    pub ports: [u16; 3],
    /// Network namespace of the node; `None` for that of this machine.
    pub space: Option<Arc<NetNamespace>>,
    /// Whether it gets the secret that all nodes in other namespaces share, unless a flag names another.
    pub has_secret: bool,
    /// Storage directory.
    pub dir: PathBuf,
    /// The words of the component of Thanos that it replaces, which come before all flags.
    pub component: &'static str,
    /// Another binary than the one under test.
    pub program: Option<PathBuf>,
    /// Additional flags.
    pub args: Vec<String>,
    /// Whether the checks of `block_checker` run for its blocks.
    pub checks_blocks: bool,
    /// Size of a file system in memory for its storage, bytes. It ends with the process.
    pub disk_bytes: Option<u64>,
    /// Whether that file system starts with the files of `dir`, and a file `filler` that takes all other space.
    pub starts_full: bool,
}

impl NodeSpec {
    /// A node with free ports and its own storage below `root`.
    pub fn new(name: &str, root: &Path) -> Self {
        Self::at(name, root, Ipv4Addr::LOCALHOST.into(), free_ports())
    }

    /// A node with these ports and its own storage below `root`.
    pub fn at(name: &str, root: &Path, ip: IpAddr, ports: [u16; 3]) -> Self {
        let (name, dir) = (name.to_owned(), root.join(name));
        Self {
            name,
            ip,
            web_ip: None,
            names_all_ports: true,
            ports,
            space: None,
            has_secret: false,
            dir,
            component: "",
            program: None,
            args: Vec::new(),
            checks_blocks: true,
            disk_bytes: None,
            starts_full: false,
        }
    }

    /// Runs the node in another network namespace, with the secret that nodes of different machines need.
    pub fn inside(self, space: &Arc<NetNamespace>) -> Self {
        Self { space: Some(space.clone()), ..self }.with_secret(true)
    }

    /// Gives the node the common secret, or takes it away.
    pub fn with_secret(self, has_secret: bool) -> Self {
        Self { has_secret, ..self }
    }

    /// Starts the node in place of a component of Thanos, such as `receive`.
    pub fn in_place_of(self, component: &'static str) -> Self {
        Self { component, ..self }
    }

    /// Adds a flag.
    pub fn arg(mut self, flag: impl Into<String>) -> Self {
        self.args.push(flag.into());
        self
    }

    /// Turns off the checks of its blocks: for benches, because they measure CPU time.
    pub fn without_block_checks(self) -> Self {
        Self { checks_blocks: false, ..self }
    }

    /// Gives the node a disk of its own, in a separate mount namespace. This needs root.
    pub fn on_disk_of(self, bytes: u64) -> Self {
        koios_testing::require_namespaces(&["--mount"]);
        Self { disk_bytes: Some(bytes), ..self.without_block_checks() }
    }

    /// Joins the cluster of another node.
    pub fn join(self, seed: &NodeSpec) -> Self {
        let flag = format!("--join={}", SocketAddr::new(seed.ip, seed.ports[2]));
        self.arg(flag)
    }

    /// Uses a configuration file.
    pub fn config(self, path: &Path) -> Self {
        let flag = format!("--config.file={}", path.display());
        self.arg(flag)
    }

    /// HTTP address.
    pub fn http(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.ports[0])
    }

    /// The command line.
    pub fn command(&self) -> Command {
        let mut c = Command::new(self.program.clone().unwrap_or_else(koios));
        if let Some(bytes) = self.disk_bytes {
            // The working directory still shows the files that the new file system hides.
            let fill =
                if self.starts_full { "cp -a ./. \"$0\" && ! cat /dev/zero >\"$0/filler\"" } else { "true" };
            let mount = format!("mount -t tmpfs -o size={bytes} koios \"$0\"");
            let script = format!("cd \"$0\" && {mount} && {fill} && cd .. && exec \"$@\"");
            c = Command::new("unshare");
            c.args(["--mount", "--propagation", "private", "sh", "-c", &script]).arg(&self.dir).arg(koios());
        }
        let listen = |at: usize| SocketAddr::new(self.ip, self.ports[at]);
        let others = [
            format!("--grpc.listen-address={}", listen(1)),
            format!("--cluster.listen-address={}", listen(2)),
        ];
        c.args(self.component.split_whitespace())
            .arg(format!(
                "--web.listen-address={}",
                SocketAddr::new(self.web_ip.unwrap_or(self.ip), self.ports[0])
            ))
            .args(others.iter().filter(|_| self.names_all_ports))
            .arg(format!("--storage.path={}", self.dir.display()))
            .arg(format!("--node.name={}", self.name))
            .args(&self.args)
            .env_remove("KOIOS_JOIN")
            // Tests that run in a pod must not find its API server.
            .env_remove("KUBERNETES_SERVICE_HOST")
            .current_dir(self.dir.parent().unwrap_or(Path::new("/")))
            .stdin(Stdio::null());
        if self.has_secret {
            let path = self.dir.with_extension("secret");
            std::fs::write(&path, "the secret of the nodes of this test").expect("the secret");
            c.env("KOIOS_CLUSTER_SECRET_FILE", path);
        }
        c
    }

    /// Starts the node. Its log is written to a file beside its storage.
    pub fn start(&self) -> Node {
        self.start_with(&[])
    }

    /// Starts the node with additional environment variables.
    pub fn start_with(&self, environment: &[(&str, String)]) -> Node {
        if environment.iter().any(|(name, _)| DEBUG_VARIABLES.contains(name)) {
            require_debug_build();
        }
        std::fs::create_dir_all(&self.dir).expect("storage directory");
        let checker = self.checks_blocks.then(|| block_checker::of_node(&self.dir, &self.args)).flatten();
        let log = File::options().create(true).append(true).open(self.log_path()).expect("log file");
        let mut command = self.command();
        command.envs(environment.iter().map(|(k, v)| (k, v)));
        command.stdout(log.try_clone().expect("log file")).stderr(log);
        let started = match &self.space {
            Some(space) => space.run(|| command.spawn()),
            None => command.spawn(),
        };
        Node { spec: self.clone(), child: started.expect("koios starts"), checker }
    }

    /// Runs the node until it exits, for at most `timeout`. Returns its exit status and output.
    pub fn run_to_end(&self, timeout: Duration) -> (Option<ExitStatus>, String) {
        let mut node = self.start();
        let ended = node.wait(timeout);
        (ended, node.log())
    }

    fn log_path(&self) -> PathBuf {
        self.dir.with_extension("log")
    }
}

/// A running node; killed on drop.
pub struct Node {
    /// How it was started.
    pub spec: NodeSpec,
    child: Child,
    /// Checks its blocks until the node is gone.
    checker: Option<block_checker::BucketUser>,
}

impl Node {
    /// Client for its API.
    pub fn api(&self) -> Api {
        Api::new(self.spec.http())
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its output so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.spec.log_path()).unwrap_or_default()
    }

    /// Waits until it answers `/-/ready`.
    pub async fn ready(&self) {
        let api = self.api();
        let waited = within(Duration::from_secs(30), || api.ready()).await;
        assert!(waited.is_ok(), "{} is not ready: {waited:?}\n{}", self.spec.name, self.log());
    }

    /// Peak resident memory of the process, in bytes.
    pub fn peak_memory(&self) -> u64 {
        self.memory("VmHWM:")
    }

    /// Resident memory of the process without mapped files, in bytes.
    pub fn own_memory(&self) -> u64 {
        self.memory("RssAnon:")
    }

    /// Limits the memory of the process to what it has and this many bytes.
    pub fn leave_memory(&self, bytes: u64) {
        let limit = Rlimit { current: Some(self.memory("VmData:") + bytes), ..getrlimit(Resource::Data) };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Data, limit).expect("a limit");
    }

    /// Writes a file until the node's own disk is full. Returns its path.
    pub fn fill_disk(&self) -> PathBuf {
        assert!(self.spec.disk_bytes.is_some(), "it uses the disk of this machine");
        let path = PathBuf::from(format!("/proc/{}/root{}/filler", self.pid(), self.spec.dir.display()));
        let mut file = File::create(&path).expect("the filler");
        for size in [1 << 16, 1] {
            let block = vec![0u8; size];
            while file.write_all(&block).is_ok() {}
        }
        path
    }

    fn memory(&self, field: &str) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("its status");
        let line = status.lines().find_map(|l| l.strip_prefix(field)).expect(field);
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("kilobytes") * 1024
    }

    /// Kills the process without warning, as a power failure would. Panics if it was the last node on its bucket
    /// directory and the block checks find a fault.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        drop(self.checker.take());
    }

    /// Whether the process runs.
    pub fn running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal("-TERM");
    }

    /// Sends a signal, named as for `kill`.
    pub fn signal(&self, name: &str) {
        send_signal(&self.child, name);
    }

    /// Waits for the process to exit, for at most `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> Option<ExitStatus> {
        let start = std::time::Instant::now();
        while start.elapsed() < timeout {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Some(status);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        None
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!("--- end of the log of {} ---", self.spec.name);
            tail.iter().rev().for_each(|l| eprintln!("{l}"));
        }
    }
}
