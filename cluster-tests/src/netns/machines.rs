//! Machines like those of users: a network card on a common switch, names in `/etc/hosts`, with or without a default
//! route.
//!
//! Unlike in a `Lab`, the kernel carries the packets and none are lost. A machine runs command lines exactly as a user
//! types them, in its own directory with the binary at `target/release/koios`. The test's thread is on the same switch.
//! Nothing leaves it: a default route leads to an address that nobody has. Everything is deleted on drop.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::namespace::{self, NetNamespace, OriginalNamespace};
use crate::Api;
use crate::binary::koios;

/// Networks of a machine in addition to that of its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// None. Its default route goes through the peers' network.
    DefaultRoute,
    /// None, and no default route.
    NoWayOut,
    /// A second card with the default route.
    SecondCard,
    /// None, and no IPv4 address.
    V6Only,
}

/// Machines on one switch. The thread that creates them is on it too until they are dropped.
pub struct Machines {
    /// The machines by number; the first is `koios-1`.
    pub all: Vec<Machine>,
    _observer: NetNamespace,
    _switch: NetNamespace,
    _dir: TempDir,
    _home: OriginalNamespace,
}

/// A network namespace with its own address and working directory.
pub struct Machine {
    /// Its address in the peers' network.
    pub ip: IpAddr,
    /// Working directory of its commands.
    pub dir: PathBuf,
    space: NetNamespace,
    names: PathBuf,
}

/// A command that runs on a machine; killed on drop.
pub struct Running {
    child: Child,
    log: PathBuf,
}

impl Machines {
    /// Creates `count` machines of a kind.
    ///
    /// # Panics
    /// Where namespaces are not permitted, and when a machine cannot be created.
    pub fn start(count: usize, network: Network) -> Self {
        let binary = koios();
        namespace::delete_leftovers();
        let home = OriginalNamespace::here();
        let made = NetNamespace::next().and_then(|switch| {
            switch.ip(&["link", "add", "br0", "type", "bridge"])?;
            switch.ip(&["link", "set", "br0", "up"])?;
            Ok((switch, NetNamespace::next()?))
        });
        let (switch, observer) = made.unwrap_or_else(|why| panic!("this test needs root and ip: {why}"));
        let dir = crate::scratch();
        let work = || -> Result<Vec<Machine>, String> {
            plug(&switch, &observer, 250)?;
            observer.ip(&["addr", "add", "10.99.0.251/24", "dev", "eth0"])?;
            observer.ip(&["-6", "addr", "add", "fd99::fb/64", "dev", "eth0", "nodad"])?;
            (1..=count).map(|n| machine(&switch, n, network, dir.path(), &binary)).collect()
        };
        let all = work().unwrap_or_else(|why| panic!("machines: {why}"));
        observer.enter();
        let machines = Self { all, _observer: observer, _switch: switch, _dir: dir, _home: home };
        machines.all.iter().for_each(|m| m.knows(&machines.names()));
        machines
    }

    /// Names and addresses of all machines.
    pub fn names(&self) -> Vec<(String, IpAddr)> {
        self.all.iter().enumerate().map(|(i, m)| (format!("koios-{}", i + 1), m.ip)).collect()
    }
}

fn plug(switch: &NetNamespace, space: &NetNamespace, number: usize) -> Result<(), String> {
    let port = format!("port{number}");
    switch.ip(&["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", space.name()])?;
    switch.ip(&["link", "set", &port, "master", "br0", "up"])?;
    space.ip(&["link", "set", "lo", "up"])?;
    space.ip(&["link", "set", "eth0", "up"])
}

fn machine(
    switch: &NetNamespace,
    number: usize,
    network: Network,
    root: &Path,
    binary: &Path,
) -> Result<Machine, String> {
    let space = NetNamespace::next()?;
    plug(switch, &space, number)?;
    let ip: IpAddr = match network {
        Network::V6Only => Ipv6Addr::new(0xfd99, 0, 0, 0, 0, 0, 0, number as u16).into(),
        _ => Ipv4Addr::new(10, 99, 0, number as u8).into(),
    };
    let dir = root.join(format!("koios-{number}"));
    std::fs::create_dir_all(dir.join("target/release")).map_err(|e| e.to_string())?;
    std::os::unix::fs::symlink(binary, dir.join("target/release/koios")).map_err(|e| e.to_string())?;
    let names = Path::new("/etc/netns").join(space.name());
    let machine = Machine { ip, dir, space, names };
    machine.has_address(ip)?;
    let via = match network {
        Network::DefaultRoute => "10.99.0.254",
        Network::SecondCard => {
            machine.ip(&["link", "add", "up0", "type", "veth", "peer", "name", "up1"])?;
            machine.ip(&["link", "set", "up1", "up"])?;
            machine.ip(&["link", "set", "up0", "up"])?;
            machine.ip(&["addr", "add", &format!("172.31.0.{number}/24"), "dev", "up0"])?;
            "172.31.0.254"
        }
        Network::NoWayOut | Network::V6Only => return Ok(machine),
    };
    machine.ip(&["route", "add", "default", "via", via])?;
    Ok(machine)
}

impl Machine {
    /// Adds an address to its network card.
    ///
    /// # Errors
    /// Those of `ip`.
    pub fn has_address(&self, ip: IpAddr) -> Result<(), String> {
        match ip {
            IpAddr::V4(ip) => self.ip(&["addr", "add", &format!("{ip}/24"), "dev", "eth0"]),
            IpAddr::V6(ip) => self.ip(&["-6", "addr", "add", &format!("{ip}/64"), "dev", "eth0", "nodad"]),
        }
    }

    /// Removes all IPv4 addresses from its network card.
    ///
    /// # Errors
    /// Those of `ip`.
    pub fn has_no_address(&self) -> Result<(), String> {
        self.ip(&["-4", "addr", "flush", "dev", "eth0"])
    }

    /// Removes its IPv4 addresses and adds another. One command does both, because a busy machine can take seconds to
    /// start a second one.
    ///
    /// # Errors
    /// Those of `ip`.
    pub fn moves_to(&mut self, ip: IpAddr) -> Result<(), String> {
        let commands = self.dir.join("commands");
        let text = format!("addr flush dev eth0\naddr add {ip}/24 dev eth0\n");
        std::fs::write(&commands, text).map_err(|e| e.to_string())?;
        self.ip = ip;
        self.ip(&["-4", "-batch", &commands.to_string_lossy()])
    }

    fn ip(&self, args: &[&str]) -> Result<(), String> {
        self.space.ip(args)
    }

    /// Replaces the names in its `/etc/hosts`. A name that occurs several times has several addresses.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn knows(&self, names: &[(String, IpAddr)]) {
        let lines: String = names.iter().map(|(name, ip)| format!("{ip} {name}\n")).collect();
        std::fs::create_dir_all(&self.names).expect("a directory for names");
        // Write in place, because running processes have this file mounted as `/etc/hosts`.
        std::fs::write(self.names.join("hosts"), format!("127.0.0.1 localhost\n{lines}")).expect("names");
    }

    /// Starts a command line in its directory.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn run(&self, line: &str) -> Running {
        let log = self.dir.join("log");
        let file = File::options().create(true).append(true).open(&log).expect("log file");
        let child = Command::new("ip")
            .args(["netns", "exec", self.space.name(), "sh", "-c", &format!("exec {line}")])
            .env_remove("KOIOS_JOIN")
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("log file"))
            .stderr(file)
            .spawn();
        Running { child: child.expect("a shell"), log }
    }

    /// Runs a command line until it ends and returns its output.
    ///
    /// # Panics
    /// When it cannot be started.
    pub fn output(&self, line: &str) -> String {
        let ran = Command::new("ip")
            .args(["netns", "exec", self.space.name(), "sh", "-c", line])
            .current_dir(&self.dir)
            .output()
            .expect("a shell");
        String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned()
    }

    /// API of the node that runs on the machine.
    pub fn api(&self) -> Api {
        Api::new(SocketAddr::new(self.ip, 9090))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.names);
    }
}

impl Running {
    /// Output of the command so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(25).collect();
            eprintln!("--- end of {} ---", self.log.display());
            tail.iter().rev().for_each(|l| eprintln!("{l}"));
        }
    }
}
