//! Runs a test in namespaces of its own, where loopback is the only network and every name resolves to it.
//!
//! So providers with fixed URLs reach the test's servers, nothing reaches a cloud, and no credentials of the developer
//! are seen. Ports can be fixed, and the kernel ends all servers with the test.

use std::env;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use koios_testing::{require, require_namespaces, search_path};

/// Set to 1, it adds the cases that take long.
pub const ALL_CASES: &str = "KOIOS_TEST_ALL_CASES";
const INSIDE: &str = "KOIOS_TEST_ISOLATED";
const NAMESPACES: [&str; 7] =
    ["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
const SETUP: &str = "ip link set lo up && printf 'nameserver 127.0.0.1\\nsearch none.zone.test zone.test\\n' >resolv.conf \
    && mount --bind resolv.conf /etc/resolv.conf && exec \"$@\"";
const ENVIRONMENT: [(&str, &str); 5] = [
    (INSIDE, "1"),
    ("SSL_CERT_FILE", "ca.pem"),
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1"),
    ("AZURE_POD_IDENTITY_AUTHORITY_HOST", "http://127.0.0.1"),
    ("GCE_METADATA_HOST", "127.0.0.1"),
];

/// The command line that runs the current test alone.
pub fn this_test() -> [String; 5] {
    let name = std::thread::current().name().unwrap().to_owned();
    [
        env::current_exe().unwrap().display().to_string(),
        name,
        "--exact".into(),
        "--include-ignored".into(),
        "--nocapture".into(),
    ]
}

/// Runs `test` in an empty directory.
pub fn isolated(programs: &[&str], test: impl Future<Output = ()>) {
    if env::var_os(INSIDE).is_some() {
        return tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
    }
    require(&[programs, &["dnsmasq", "ip", "openssl", "curl"]].concat());
    require_namespaces(&NAMESPACES);
    let dir = tempfile::tempdir().unwrap();
    run(&format!(
        "cd '{}' && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ca -keyout ca.key -out ca.pem",
        dir.path().display()
    ));
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).args(["sh", "-c", SETUP, "sh"]).args(this_test()).current_dir(&dir);
    let output = command
        .env_clear()
        .envs(ENVIRONMENT)
        .envs(env::var(ALL_CASES).ok().filter(|value| value == "1").map(|value| (ALL_CASES, value)))
        .env("PATH", search_path())
        .env("HOME", dir.path())
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    println!("{log}");
    assert!(output.status.success() && log.contains("1 passed"));
}

/// Runs a shell command, and returns its output.
pub fn run(command: &str) -> String {
    let output = Command::new("sh").args(["-c", command]).output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{command}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Whether the condition holds within about two minutes.
pub async fn eventually(mut holds: impl AsyncFnMut() -> bool) -> bool {
    for _ in 0..400 {
        if holds().await {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    false
}

pub struct Server(Child);

impl Server {
    pub async fn start(command: &str, port: u16) -> Self {
        let mut server =
            Self(Command::new("sh").args(["-c", &format!("exec env {command}")]).spawn().unwrap());
        let listens = eventually(async || {
            assert!(server.0.try_wait().unwrap().is_none(), "{command} has ended");
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        assert!(listens.await, "{command} does not listen");
        server
    }

    pub async fn dns(options: &str) -> Self {
        Self::start(
            &format!("dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts {options}"),
            53,
        )
        .await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}
