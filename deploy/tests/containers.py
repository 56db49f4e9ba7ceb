"""Runs programs as another user in a read-only root with volumes: by chroot, or as containers of runc."""

import json
import secrets
import shutil
import subprocess
from pathlib import Path

from support import Process, built, run, scratch


def read_only_root(source, volumes):
    """Mounts `source` read-only in a new place, with `volumes`: {path inside: directory or file}."""
    root = scratch()
    for inside, outside in volumes.items():
        if outside.is_dir():
            (source / inside[1:]).mkdir(parents=True, exist_ok=True)
    run("mount", "--bind", "-o", "ro", source, root)
    run("mount", "-t", "proc", "proc", root / "proc")
    for inside, outside in volumes.items():
        run("mount", "--bind", outside, root / inside[1:])
    return root


def enter(root, user, directory):
    """The beginning of a command line that runs in `root` as `user`, which is UID:GID."""
    uid, gid = user.split(":")
    return [shutil.which("unshare"), f"--root={root}", f"--wd={directory}", f"--setuid={uid}", f"--setgid={gid}"]


class Image:
    """The unpacked image of deploy/build."""

    def __init__(self):
        archive, self.root = scratch(), scratch()
        run("tar", "-xf", built("*.image.tar"), "-C", archive)
        [manifest] = json.loads((archive / "manifest.json").read_text())
        for layer in manifest["Layers"]:
            run("tar", "--numeric-owner", "-xf", archive / layer, "-C", self.root)
        self.config = json.loads((archive / manifest["Config"]).read_text())["config"]
        self.env = dict(line.split("=", 1) for line in self.config["Env"])
        [self.tag] = manifest["RepoTags"]


class Container(Process):
    """One run of the image in runc: as process 1, without capabilities, and with a limit on its memory in bytes."""

    def __init__(self, image: Image, args: list[str], env: dict[str, str], user: dict[str, int], network: str,
                 volumes: list[tuple[str, Path, str]], memory: int | None) -> None:
        self.id, bundle = f"koios-test-{secrets.token_hex(6)}", scratch()
        mounts = [("/proc", "proc", "proc", []), ("/dev", "tmpfs", "tmpfs", []), ("/sys", "sysfs", "sysfs", ["ro"])]
        mounts += [("/sys/fs/cgroup", "cgroup", "cgroup", ["ro"])]
        mounts += [(inside, "bind", str(outside), ["bind", mode]) for inside, outside, mode in volumes]
        (bundle / "config.json").write_text(json.dumps({
            "ociVersion": "1.0.2",
            "root": {"path": str(image.root), "readonly": True},
            "process": {
                "args": image.config["Entrypoint"] + args, "cwd": image.config["WorkingDir"], "user": user,
                "env": [f"{name}={value}" for name, value in (image.env | env).items()],
                "capabilities": {}, "noNewPrivileges": True,
            },
            "mounts": [dict(zip(["destination", "type", "source", "options"], mount)) for mount in mounts],
            "linux": {
                "namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "network", "path": f"/run/netns/{network}"}],
                "resources": {"memory": {"limit": memory}},
            },
        }))
        super().__init__("runc", "run", "--bundle", bundle, self.id)

    def execute(self, *command: str) -> subprocess.CompletedProcess:
        return subprocess.run(["runc", "exec", self.id, *command], stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def stop(self, signal: str) -> None:
        """Waits until runc has removed the container and its control groups."""
        # runc knows a container only some time after its start.
        while self.poll() is None and subprocess.run(["runc", "kill", self.id, signal], capture_output=True).returncode:
            pass
        self.wait()
