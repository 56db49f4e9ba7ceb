//! Gives the program the commit from which it is built, as `KOIOS_REVISION`. A build without git can set that variable.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    // Named explicitly: a copy of the source inside another repository must not get that one's commit.
    let output = Command::new("git").arg("--git-dir=../../.git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=KOIOS_REVISION");
    // A debug build keeps the commit of its first build. Otherwise each commit would compile the largest crate again.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"])
        && std::path::Path::new(&log).exists()
    {
        println!("cargo::rerun-if-changed={log}");
    }
    let revision = std::env::var("KOIOS_REVISION").ok().or_else(|| git(&["rev-parse", "HEAD"]));
    println!("cargo::rustc-env=KOIOS_REVISION={}", revision.as_deref().unwrap_or("unknown"));
}
