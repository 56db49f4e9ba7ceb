#!/usr/bin/env python3
"""Runs the commands of the manual as they are printed, and compares their output with the printed one. Needs root.

Each page gets an empty directory and a network with nothing but loopback. docs/internals/testing.md says how code
blocks are written. What a page takes for granted, such as a running node, is in manual_setup.py.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
from manual_page import REPOSITORY, Command, File, NotRun, steps  # noqa: E402
from manual_setup import SETUP  # noqa: E402
from manual_terminal import Failure, Terminal  # noqa: E402

FOLDERS = ["start", "migrate", "use", "operate"]
HOSTS = "127.0.0.1 localhost koios-1 koios-2 koios-3 thanos-store other-koios shop\n"
# The manual uses the names that the makers of these programs give them.
DEBIAN_NAMES = {"node_exporter": "prometheus-node-exporter", "alertmanager": "prometheus-alertmanager"}
# Pages mostly wait for their nodes.
PAGES_AT_ONCE = 8
# Ends a page with a command that hangs.
PAGE_TIMEOUT = "15m"
# These begin first.
SLOW_PAGES = ["tutorial", "maintenance", "from-thanos", "cluster"]


def follow(page: str, terminal: Terminal) -> None:
    """Carries out a page from top to bottom."""
    before = dict(SETUP.get(page, {}))
    for step in steps(page):
        for section in [name for name in before if name in ("", step.section)]:
            before.pop(section)(terminal)
        match step:
            case File():
                terminal.write(step.name, step.text)
                if re.fullmatch(r"(koios|prometheus)\.yml", step.name):
                    terminal.run(f"koios check config {step.name}")
            case Command():
                terminal.run(step.text, step.output)
    if before:
        raise Failure(f"manual_setup.py names sections without code: {list(before)}")
    for step in steps(page):
        if isinstance(step, NotRun):
            print(f"  not run ({step.reason}): {step.text.splitlines()[0]}")


def isolate(koios: Path, directory: Path) -> Terminal:
    """Prepares the namespaces that this process is in."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    (directory / "hosts").write_text(HOSTS)
    subprocess.run(["mount", "--no-mtab", "--bind", directory / "hosts", "/etc/hosts"], check=True)
    # At a terminal, curl shows no progress meter either.
    (directory / ".curlrc").write_text("no-progress-meter\n")
    programs = directory / "target/release"
    programs.mkdir(parents=True)
    (programs / "koios").symlink_to(koios)
    for name, debian_name in DEBIAN_NAMES.items():
        if found := shutil.which(debian_name):
            (programs / name).symlink_to(found)
    return Terminal(directory, {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(directory)})


def in_namespaces(*arguments: str | Path) -> list[str | Path]:
    """The command for a Python script whose processes all end with it."""
    namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return ["unshare", *namespaces, sys.executable, *arguments]


def check(koios: Path, page: str) -> bool:
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="koios-manual-") as directory:
        command = ["timeout", "--signal=KILL", PAGE_TIMEOUT, *in_namespaces(__file__, koios, page, "--inside", directory)]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    verdict, stream = ("FAILED", sys.stderr) if done.returncode else ("ok", sys.stdout)
    print(f"{verdict} {page} ({time.monotonic() - started:.0f} s)\n{done.stdout}", end="", file=stream, flush=True)
    return done.returncode == 0


def all_pages() -> list[str]:
    found = [path for folder in FOLDERS for path in sorted((REPOSITORY / "docs" / folder).rglob("*.md"))]
    pages = ["README.md", *(str(path.relative_to(REPOSITORY)) for path in found)]
    return sorted((page for page in pages if steps(page)), key=lambda page: Path(page).stem not in SLOW_PAGES)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("koios", type=Path, help="the binary")
    parser.add_argument("pages", nargs="*", help="paths from the root of the repository; default: all")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    koios = args.koios.resolve(strict=True)
    if args.inside:
        terminal = isolate(koios, args.inside)
        try:
            follow(args.pages[0], terminal)
        except Failure as failure:
            print(failure, terminal.logs(), sep="\n")
            return 1
        return 0
    with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
        results = list(pool.map(lambda page: check(koios, page), args.pages or all_pages()))
    print(f"{sum(results)} of {len(results)} pages passed")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
