"""The Debian package, the image and the tarball, installed and started."""

import os
import shlex
import shutil
import time
import unittest

from containers import Image, enter, read_only_root
from support import DEPLOY, LOCAL, Process, api, built, push, query, request, run, scratch, until


def first_answer():
    """Waits until the node has scraped itself. Returns how long after ready that was, in seconds."""
    until("readiness", lambda: request(f"http://{LOCAL}/-/ready"), pause=0.02)
    ready = time.monotonic()
    until("the first sample", lambda: query(LOCAL, "up == 1"), pause=0.02)
    return time.monotonic() - ready


def settings(file):
    return dict(line.split("=", 1) for line in file.read_text().splitlines() if "=" in line and line[0] != "#")


class DebianPackage(unittest.TestCase):
    def inside(self, *command):
        env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}
        return run("chroot", self.root, *command, env=env).strip()

    def install(self, package):
        shutil.copy(package, self.root / "koios.deb")
        self.inside("apt", "install", "-y", "./koios.deb")

    def start_service(self):
        """Does what the unit tells systemd to do, which does not run in a chroot."""
        self.unit = unit = settings(self.root / "lib/systemd/system/koios.service")
        env = {k: v.strip('"') for k, v in settings(self.root / unit["EnvironmentFile"].lstrip("-/")).items()}
        state = "/var/lib/" + unit["StateDirectory"]
        root = read_only_root(self.root, {state: self.root / state[1:]})
        user = ":".join(self.inside("id", flag, unit["User"]) for flag in ("-u", "-g"))
        command = unit["ExecStart"].replace("$ARGS", env["ARGS"]).split()
        return Process(*enter(root, user, unit["WorkingDirectory"]), *command, env=env)

    def test_install_upgrade_remove_and_purge(self):
        self.root, newer = scratch(), scratch()
        run("cp", "-a", os.environ["KOIOS_DEBIAN_ROOT"] + "/.", self.root)
        (self.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        config, secret = self.root / "etc/koios/koios.yml", self.root / "etc/koios/secret"
        enabled = self.root / "etc/systemd/system/multi-user.target.wants/koios.service"

        begun = time.monotonic()
        self.install(built("*.deb"))
        with self.start_service() as node:
            first_answer()
            print(f"apt install to the first sample in a query: {time.monotonic() - begun:.1f} s", flush=True)
            self.assertTrue(enabled.is_symlink())
            self.assertEqual(self.inside("dpkg", "--verify", "koios"), "")
            for name in ("man/man1/koios.1.gz", "man/man1/koios-doctor.1.gz", "bash-completion/completions/koios"):
                self.assertIn(f"/usr/share/{name}", self.inside("dpkg", "--listfiles", "koios").split())
            self.assertEqual(self.inside("stat", "-c", "%U:%G %a", "/etc/koios/secret"), "root:koios 640")
            until("the rules of the mixin", lambda: api(LOCAL, "rules")["groups"])
            push(LOCAL, ["before_upgrade"], int(time.time() * 1000))
            config.write_text(config.read_text().replace("job_name: koios", "job_name: edited"))
            self.inside(*shlex.split(self.unit["ExecReload"].replace("${MAINPID}", str(node.pid))))
            until("the reload", lambda: "edited" in api(LOCAL, "status/config")["yaml"])
            files = config.read_text(), secret.read_text()
            run(DEPLOY / "build", "deb", env=os.environ | {"KOIOS_VERSION": "999.0.0-rc.1", "KOIOS_DIST": str(newer)})
            self.install(next(newer.glob("*.deb")))
        self.assertEqual(self.inside("dpkg-query", "-Wf", "${Version}", "koios"), "999.0.0~rc.1")
        with self.start_service():
            until("the old sample", lambda: query(LOCAL, "before_upgrade[1h]"))
        run("systemd-analyze", "verify", "--recursive-errors=no", f"--root={self.root}", "koios.service")

        self.inside("apt", "remove", "-y", "koios")
        self.assertFalse((self.root / "usr/bin/koios").exists())
        self.assertEqual((config.read_text(), secret.read_text()), files)
        self.inside("apt", "purge", "-y", "koios")
        self.assertFalse(config.parent.exists() or enabled.is_symlink())
        self.install(built("*.deb"))
        with self.start_service():
            until("the old sample after a purge", lambda: query(LOCAL, "before_upgrade[1h]"))


class Archives(unittest.TestCase):
    def test_the_image_runs_as_its_user_in_a_read_only_root(self):
        image = Image()
        config = image.config
        self.assertEqual(config["User"], "65532:65532")
        root = read_only_root(image.root, {path: image.root / path[1:] for path in config["Volumes"]})
        self.assertRaises(OSError, (root / "tmp/file").touch)
        inside = enter(root, config["User"], config["WorkingDir"])
        with Process(*inside, *config["Entrypoint"], env=image.env):
            first_answer()
            run(*inside, *config["Healthcheck"]["Test"][1:], env=image.env)
            begun = time.monotonic()
        print(f"SIGTERM to exit: {time.monotonic() - begun:.1f} s", flush=True)
        blocks = image.root.glob("var/lib/koios/data/bucket/*/meta.json")
        self.assertEqual({block.stat().st_uid for block in blocks}, {65532}, "the drain writes a block")

    def test_the_tarball_runs_and_the_debug_file_belongs_to_it(self):
        run("sha256sum", "--check", "SHA256SUMS", cwd=os.environ["KOIOS_DIST"])
        home, debug = scratch(), built("*.debug.tar.gz")
        run("tar", "-xf", str(debug).replace(".debug", ""), "--strip-components=1", "-C", home)
        run("tar", "-xf", debug, "-C", home)
        stripped, symbols = (run("readelf", "-SnW", home / name) for name in ("koios", "koios.debug"))
        self.assertNotRegex(stripped, r"\.symtab|\.debug_info")
        self.assertIn(".symtab", symbols)
        self.assertTrue((home / "share/man/man1/koios.1.gz").is_file())
        self.assertIn(stripped.split("Build ID: ")[1].split()[0], symbols)
        with Process("./koios", cwd=home):
            print(f"ready to the first sample in a query: {first_answer():.1f} s", flush=True)
        print(f"stripped binary: {(home / 'koios').stat().st_size / 1e6:.0f} MB", flush=True)
