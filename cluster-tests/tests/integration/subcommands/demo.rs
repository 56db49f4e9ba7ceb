//! `koios demo` shows graphs soon, obeys its keys, and leaves nothing behind however it ends.

use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use koios_cluster_tests::api::now;
use koios_cluster_tests::{Api, free_ports, scratch, until};
use rustix::process::{Pid, Signal, kill_process};

use super::{TIMEOUT, on_terminal, shell};

/// A demo whose temporary directory is `tmp`, and whose output goes to the file `out`.
struct Demo {
    child: Child,
    dir: PathBuf,
}

impl Demo {
    /// `$DEMO` is the command line.
    fn start(dir: &Path, mut command: Command) -> Self {
        std::fs::create_dir_all(dir.join("tmp")).unwrap();
        let (out, [port]) = (std::fs::File::create(dir.join("out")).unwrap(), free_ports());
        command.env("DEMO", format!("demo --port={port}")).env("TMPDIR", dir.join("tmp"));
        // The nodes must not follow the environment.
        command.env("KOIOS_CLUSTER_SECRET_FILE", "absent").stdin(Stdio::piped());
        let child = command.stderr(out.try_clone().unwrap()).stdout(out).spawn().unwrap();
        Self { child, dir: dir.canonicalize().unwrap() }
    }

    async fn prints(&self, text: &str) -> String {
        let read = || async {
            let out = String::from_utf8_lossy(&std::fs::read(self.dir.join("out")).unwrap()).into_owned();
            if out.contains(text) { Ok(out) } else { Err(out) }
        };
        until(text, TIMEOUT, read).await
    }

    /// Waits for the addresses, and returns the second node after a graph of the month without a gap.
    async fn shows_a_graph(&self) -> Api {
        let out = self.prints("Press 1").await;
        let address = out.split_once("n2 http://").unwrap().1.split(' ').next().unwrap();
        let api = Api::new(address.parse::<SocketAddr>().unwrap());
        let (start, end) = ((now() - 29.0 * 86_400.0).round(), now().round());
        let (start, end, query) =
            (start.to_string(), end.to_string(), "sum by (job) (rate(shop_requests_total[5m]))");
        let params = [("query", query), ("start", &start), ("end", &end), ("step", "12h")];
        let graph = api.data("/api/v1/query_range", &params).await.unwrap();
        let lengths = graph["result"]
            .as_array()
            .unwrap()
            .iter()
            .map(|series| series["values"].as_array().unwrap().len());
        assert_eq!(Vec::from_iter(lengths), [59, 59]);
        api
    }

    fn press(&mut self, key: &str) {
        self.child.stdin.as_mut().unwrap().write_all(key.as_bytes()).unwrap();
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Processes that work in the temporary directory.
    fn nodes(&self) -> usize {
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        all.filter(|p| {
            p.path().join("cwd").read_link().is_ok_and(|cwd| cwd.starts_with(self.dir.join("tmp")))
        })
        .count()
    }

    async fn leaves(&self, directories: usize) {
        let look = || async {
            let left = (self.nodes(), std::fs::read_dir(self.dir.join("tmp")).unwrap().count());
            if left == (0, directories) { Ok(()) } else { Err(format!("nodes and directories: {left:?}")) }
        };
        until("nothing is left", TIMEOUT, look).await;
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test]
async fn graphs_come_within_15_seconds_and_no_end_leaves_anything() {
    let (dir, mut fastest) = (scratch(), Duration::MAX);
    for signal in [Signal::KILL, Signal::TERM, Signal::INT] {
        let begun = Instant::now();
        let mut demo = Demo::start(dir.path(), shell(dir.path(), "exec $K $DEMO"));
        demo.shows_a_graph().await;
        // Other tests may slow one start down.
        fastest = fastest.min(begun.elapsed());
        assert_eq!(demo.nodes(), 3);
        demo.signal(signal);
        // After SIGKILL, the next demo deletes the directory.
        demo.leaves(usize::from(signal == Signal::KILL)).await;
        assert_eq!(demo.child.wait().unwrap().success(), signal != Signal::KILL);
    }
    assert!(fastest <= Duration::from_secs(15), "{fastest:?}");

    let early = Demo::start(dir.path(), shell(dir.path(), "exec $K $DEMO"));
    let has_directory =
        || async { std::fs::read_dir(dir.path().join("tmp")).unwrap().next().map(drop).ok_or(String::new()) };
    until("the start", TIMEOUT, has_directory).await;
    early.signal(Signal::TERM);
    early.prints("has ended").await;
    early.leaves(0).await;
}

#[tokio::test]
#[ignore = "needs script"]
async fn keys_kill_and_restart_a_node_and_the_terminal_keeps_its_mode() {
    let dir = scratch();
    let line = "trap : INT; before=$(stty -g); $K $DEMO && [ $before = $(stty -g) ] && echo same mode";
    let mut demo = Demo::start(dir.path(), on_terminal(dir.path(), line));
    let api = demo.shows_a_graph().await;
    demo.prints("The alert ManyErrors for checkout-2 fires").await;
    demo.press("1");
    demo.prints("n1 is killed").await;
    assert_eq!(demo.nodes(), 2);
    demo.press("1");
    let out = demo.prints("n1 starts again").await;
    let restarted =
        Api::new(out.split_once("n1 http://").unwrap().1.split(' ').next().unwrap().parse().unwrap());
    until("n1", TIMEOUT, || restarted.ready()).await;
    until("three nodes", TIMEOUT, || api.all_ready(3)).await;
    // Ctrl-C.
    demo.press("\x03");
    demo.prints("same mode").await;
    demo.leaves(0).await;
}

#[tokio::test]
#[ignore = "needs script"]
async fn a_closed_terminal_leaves_nothing() {
    let dir = scratch();
    let demo = Demo::start(dir.path(), on_terminal(dir.path(), "exec $K $DEMO"));
    demo.prints("Press 1").await;
    demo.signal(Signal::KILL);
    demo.leaves(0).await;
}
