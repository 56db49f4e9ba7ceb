"""Runs programs as a container runtime does: as another user, in a read-only root with volumes."""

import json
import shutil

from support import built, run, scratch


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
