"""deploy/release, in a new repository with a copy of the files that it needs."""

import os
import re
import shutil
import subprocess
import unittest

from support import DEPLOY, KOIOS, run, scratch

TOP = DEPLOY.parent
OLD, NEW = "0.0.987", run(KOIOS, "--version").split()[1]
WORKSPACE = re.search(r'^version = "(.*)"', (TOP / "Cargo.toml").read_text("utf-8"), re.M)[1]
CHANGELOG = "# Changelog\n\n## Unreleased\n\n{}\n\n## 0.0.1\n\n* The first.\n"
DEPENDENCY = f'\n[[package]]\nname = "other"\nversion = "{OLD}"\n'


class Release(unittest.TestCase):
    def setUp(self) -> None:
        self.top = scratch()
        self.addCleanup(shutil.rmtree, self.top)
        self.env = {name: os.environ[name] for name in ("PATH", "TMPDIR", "KOIOS_BIN", "KOIOS_COMPRESS")}
        self.env |= {"HOME": str(scratch()), "GIT_CONFIG_NOSYSTEM": "1"}
        for name in ("deploy", "docs", "config"):
            shutil.copytree(TOP / name, self.top / name, symlinks=True)
        for name in ("Cargo.toml", "Cargo.lock", "README.md", "SECURITY.md", "LICENSE", ".gitignore"):
            shutil.copy(TOP / name, self.top)
        for path in self.top.rglob("*"):
            if path.suffix in (".toml", ".lock", ".yaml", ".md"):
                path.write_bytes(path.read_bytes().replace(WORKSPACE.encode(), OLD.encode()))
        self.write("Cargo.lock", self.read("Cargo.lock") + DEPENDENCY)
        self.git("init")
        for key, value in {"user.name": "Test", "user.email": "test@localhost", "maintenance.auto": "false"}.items():
            self.git("config", key, value)
        self.commit("CHANGELOG.md", CHANGELOG.format("* A change."))

    def git(self, *arguments: str) -> str:
        return run("git", *arguments, cwd=self.top, env=self.env).strip()

    def read(self, name: str) -> str:
        return (self.top / name).read_text("utf-8")

    def write(self, name: str, text: str) -> None:
        (self.top / name).write_text(text, "utf-8")

    def commit(self, name: str, text: str) -> None:
        self.write(name, text)
        self.git("add", "--all")
        self.git("commit", "--message", name)

    def versions(self) -> set[str]:
        """Of the workspace, its crates, the chart, and the image wherever it is named."""
        found = re.findall(r'^version = "(.*)"', self.read("Cargo.toml"), re.M)[:1]
        crates = [entry for entry in self.read("Cargo.lock").split("[[package]]") if 'name = "koios' in entry]
        found += [entry.split('"')[3] for entry in crates]
        found += re.findall(r"^(?:appV|v)ersion: (.*)", self.read("deploy/helm/koios/Chart.yaml"), re.M)
        images = self.git("grep", "-IEoh", r"koios:[0-9]+\.[0-9]+\.[0-9]+")
        return {*found, *images.replace("koios:", "").split()}

    def refused(self, reason: str, version: str = NEW, package: str = "tarball", edit: str = "") -> None:
        """The release fails, and leaves branches, tags and files as they were, except for `edit`."""
        refs, status = self.git("show-ref"), self.git("status", "--porcelain")
        done = subprocess.run([self.top / "deploy/release", version, package], env=self.env, capture_output=True, text=True)
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertIn(reason, done.stderr)
        self.assertNotIn("Traceback", done.stderr)
        self.assertEqual((self.git("show-ref"), self.git("status", "--porcelain")), (refs, status + edit))

    def test_one_command_makes_commit_tag_and_packages(self) -> None:
        self.assertEqual(self.versions(), {OLD}, "all files name the version of the workspace")
        remote = str(scratch())
        self.git("init", "--bare", remote)
        self.git("remote", "add", "origin", remote)
        run(self.top / "deploy/release", NEW, "tarball", env=self.env)

        self.assertEqual(self.versions(), {NEW})
        self.assertIn(DEPENDENCY, self.read("Cargo.lock"))
        self.assertEqual(self.read("CHANGELOG.md"), CHANGELOG.format(f"## {NEW}\n\n* A change."))
        self.assertEqual(self.git("describe", "--dirty"), f"v{NEW}")
        self.assertEqual(self.git("ls-remote", "origin"), "")
        checked = run("sha256sum", "--check", "SHA256SUMS", cwd=self.top / "target/packages" / NEW, env=self.env)
        self.assertRegex(checked, rf"koios-{NEW}\.linux-\w+\.tar\.gz: OK")
        self.refused(f"the tag v{NEW} exists")

    def test_a_refusal_changes_nothing(self) -> None:
        self.refused("not a version like", "1.2")
        self.refused("has a section for 0.0.1", "0.0.1")
        self.refused(f"older than {OLD}", "0.0.2")
        self.refused("not version 999.0.0", "999.0.0")
        (self.top / "target/packages" / NEW).mkdir(parents=True)
        self.write(f"target/packages/{NEW}/koios_old.deb", "")
        self.refused("packages of another build")
        for name in ("README.md", "untracked"):
            self.write(name, "edited")
            self.refused("the working tree has changes")
            self.commit(name, "edited")
        for text in (CHANGELOG.format(""), CHANGELOG.format("### New\n\n*"), "# Changelog\n"):
            self.commit("CHANGELOG.md", text)
            self.refused("has no entries")

    def test_a_failure_undoes_the_release_and_keeps_other_edits(self) -> None:
        self.refused('cannot build "rpm"', package="rpm")
        self.git("config", "user.name", "")
        self.refused("empty ident name")
        self.git("config", "user.name", "Test")
        self.commit("deploy/build", f"#!/bin/sh\necho edited >'{self.top}/README.md'\n")
        self.refused("changed during the build", edit="M README.md")
