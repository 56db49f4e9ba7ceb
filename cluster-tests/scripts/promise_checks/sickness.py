"""Faults with which a node keeps running or comes back changed. None may do more harm than the death of that node."""

import json
import math
import random
import shutil
import signal
import time

from probes import now, wait_for
from promise_checks.cluster import Node, disturbed, is_settled, nodes, sources, unsettled
from promise_checks.pace import watch
from promise_checks.peers import served
from promise_checks.readers import check_scraped_raw
from promise_checks.settings import ARGS, SCRAPE
from promise_checks.verdicts import counts, say, state, verdict

RECOVERY_S = 75


def others(one: Node) -> list[Node]:
    return [node for node in nodes if node is not one]


def start_again(one: Node) -> None:
    one.start()
    one.wait()


def dead(one: Node, _rng: random.Random) -> None:
    """The yardstick: it shows that the bounds can be met."""
    one.stop(signal.SIGKILL)
    watch(others(one))
    start_again(one)


def wrong_clock(one: Node, offset_s: int, is_boot: bool, seconds: float = 30) -> None:
    """The clock is wrong from a boot on, or steps while the node runs. At the end it is corrected in one step."""
    say(f"  {offset_s:+} s " + ("from a boot on" if is_boot else "in a step"))
    if is_boot:
        one.stop(signal.SIGKILL)
    disturbed.append((one.ip, now()))
    one.machine.set(clock_offset_s=offset_s)
    if is_boot:
        one.start()  # It may refuse to become ready.
    watch(others(one), seconds)
    is_named = wait_for(lambda: any("clock" in json.dumps(node.cluster().get("health")) for node in nodes), 15)
    verdict("/cluster names a wrong clock", not is_named and others(one)[0].cluster().get("health", "no answer"))
    disturbed.append((one.ip, now()))
    one.machine.set()
    one.wait()


def clock_slow(one: Node, rng: random.Random) -> None:
    # Only after 30 s does the node reach times for which it has no samples yet.
    wrong_clock(one, -30, rng.random() < 0.5, 50)


def clock_behind(one: Node, rng: random.Random) -> None:
    wrong_clock(one, -600, rng.random() < 0.5, 45)


def clock_ahead(one: Node, rng: random.Random) -> None:
    wrong_clock(one, 600, rng.random() < 0.5)


def clock_set_back(one: Node, rng: random.Random) -> None:
    """As on a machine whose hardware clock has the local time."""
    wrong_clock(one, 8 * 3600, rng.random() < 0.5)


def disk_hangs(one: Node, _rng: random.Random) -> None:
    disturbed.append((one.ip, now()))
    one.machine.set(hanging_dir=one.dir)  # Reads come from the page cache.
    watch(others(one))
    one.machine.set()


def bucket_hangs(_one: Node, _rng: random.Random) -> None:
    """The server of the shared directory is away. All nodes are sound, but they may need the bucket for blocks."""
    state.hit, state.strict = set(), state.strict and not ARGS.blocks
    for node in nodes:
        node.machine.set(hanging_dir=f"{ARGS.out}/bucket", reads_hang=True)
    watch(nodes, 50)  # Some files of the bucket are read only twice a minute.
    for node in nodes:
        node.machine.set()


def large_packets(one: Node, _rng: random.Random) -> None:
    """As behind a tunnel with a smaller MTU: gossip and health calls pass."""
    disturbed.append((one.ip, now()))
    one.drop(f"{sources(others(one))} meta length > 1450")
    for node in others(one):
        node.drop(f"{sources([one])} meta length > 1450")
    watch(others(one))
    for node in nodes:
        node.drop()


def memory(one: Node, rng: random.Random) -> None:
    """Other programs leave enough for the work of the node, or next to nothing."""
    free_mib = rng.choice([450, 10])
    say(f"  {free_mib} MiB are left")
    disturbed.append((one.ip, now()))
    one.machine.set(free_mib=free_mib)
    watch(others(one))
    one.machine.set()


def revert(one: Node, _rng: random.Random) -> None:
    disturbed.append((one.ip, now()))
    one.process.send_signal(signal.SIGSTOP)
    shutil.copytree(one.dir, one.dir + ".snapshot")
    one.process.send_signal(signal.SIGCONT)
    time.sleep(25)
    one.stop(signal.SIGKILL)
    shutil.rmtree(one.dir)
    shutil.move(one.dir + ".snapshot", one.dir)
    start_again(one)


def rename(one: Node, _rng: random.Random) -> None:
    one.stop(signal.SIGTERM)
    one.domain += ".example"
    start_again(one)


CAUSES = (dead, clock_slow, clock_behind, clock_ahead, clock_set_back, disk_hangs, bucket_hangs, large_packets, memory, revert, rename)
SICKNESSES = {cause.__name__.replace("_", "-"): cause for cause in CAUSES}


def has_scraped(one: Node, since: float, until: float = math.inf) -> bool:
    return any(ip == one.ip and since < at < until for requests in list(served.values()) for ip, at in requests)


def lose_another(one: Node, rng: random.Random) -> None:
    """What the node lacks shows only when the other copy is away."""
    other = rng.choice([node for node in others(one) if node.zone != one.zone] or others(one))
    state.hit, state.fault = {other}, f"{state.fault}, kill {other.name}"
    say(state.fault)
    other.stop(signal.SIGKILL)
    time.sleep(10)
    for node in others(other):
        check_scraped_raw(node, rng)
    start_again(other)


def sicken(fault: str, rng: random.Random) -> None:
    # Only the owner of a target can show that it goes back to work. Other nodes scrape too, but only during faults.
    owners = [node for node in nodes if has_scraped(node, state.began, state.began + SCRAPE) and has_scraped(node, now() - SCRAPE)]
    one = rng.choice(owners or nodes)
    state.hit, state.fault, state.sick = {one}, f"{fault} {one.name}", True
    say(state.fault + ("" if state.strict else "; refusals are allowed"))
    counts[f"fault {fault}"] += 1
    SICKNESSES[fault](one, rng)
    state.fault, ended = "after " + state.fault, now()
    is_well = wait_for(lambda: has_scraped(one, ended + 1000) and is_settled(), RECOVERY_S)
    verdict("a node goes back to work by itself", not has_scraped(one, ended + 1000) and f"{one.name} has not scraped for {RECOVERY_S} s")
    verdict("all nodes are ready and have their copies again", not (is_well or state.lost) and unsettled())
    state.sick = False
    if fault in ("clock-set-back", "revert", "rename"):
        lose_another(one, rng)
