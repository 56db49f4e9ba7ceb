"""Draws the faults and causes them."""

import errno
import math
import random
import shutil
import signal
import time

from probes import now, wait_for
from promise_checks.cluster import Node, disturbed, everyone, is_settled, nodes, outages, sources
from promise_checks.peers import extra
from promise_checks.settings import ARGS, LAB, LOOKBACK, SCRAPE, configure
from promise_checks.sickness import SICKNESSES, sicken
from promise_checks.verdicts import counts, say, state, verdict
from promise_checks.writers import silent_senders

FAULTS = "kill kill-zone pause cut cut-zone one-way cut-link wipe join leave restart reload silent-sender wrong-clock full-disk bucket-away".split()
HARSH = "kill-all two-zones blind".split()  # Only on request. Answers may be refused, but they must not be wrong.


def stop_and_start(fault: str, hit: list[Node], seconds: float) -> None:
    if fault in HARSH:  # As in Prometheus, rules then pause, and series that end meanwhile get no staleness marker.
        outages.append(range(now() - SCRAPE, now() + int(seconds * 1000) + 2 * LOOKBACK))
    for node in hit:
        node.stop(signal.SIGTERM if fault == "restart" else signal.SIGKILL)
    time.sleep(seconds)
    if fault == "wipe":
        shutil.rmtree(hit[0].dir)
    for step in (Node.start, Node.wait):
        for node in hit:
            step(node)


def pause(one: Node, seconds: float) -> None:
    one.process.send_signal(signal.SIGSTOP)
    disturbed.append((one.ip, now()))
    time.sleep(max(0, seconds - 1))
    one.serving = True  # Requests wait at the node when it goes on.
    time.sleep(1)
    one.process.send_signal(signal.SIGCONT)


def drop_packets(fault: str, hit: list[Node], rest: list[Node], seconds: float, rng: random.Random) -> None:
    deaf, mute = rng.sample([hit, rest], 2)
    if fault == "blind":  # The node does not reach the targets.
        hit[0].drop(f"ip saddr {LAB} tcp sport 8000")
        disturbed.append((hit[0].ip, now()))
    for node in deaf if fault != "blind" else []:
        node.drop(sources(mute) + (" th dport { 7946, 10901 }" if fault == "one-way" else ""))
    for node in mute if fault.startswith("cut") else []:
        node.drop(sources(deaf))
    time.sleep(seconds)
    for node in nodes:
        node.drop()


def trouble_machines(fault: str, one: Node, seconds: float, rng: random.Random) -> None:
    if fault == "bucket-away":
        for node in nodes:
            node.machine.set(hanging_dir=f"{ARGS.out}/bucket", reads_hang=True, error=errno.EIO)
    else:
        disturbed.append((one.ip, now()))
        if fault == "full-disk":
            one.machine.set(hanging_dir=one.dir, error=errno.ENOSPC)
        else:
            one.machine.set(clock_offset_s=rng.choice([-600, -30, 30, 600]))
    time.sleep(seconds)
    for node in nodes:
        node.machine.set()
    if fault == "full-disk":  # The node counts as away until its peers have compared their scrapes.
        state.unsettled_until = now() + 25_000


def reload(seconds: float, rng: random.Random) -> None:
    has_extra = not extra[-1][1]
    extra.append((math.inf, has_extra))
    configure(has_extra)
    for node in rng.sample(nodes, len(nodes)):
        verdict("a reload succeeds", node.call("/-/reload", b"")[0] != 200 and node.name)
        time.sleep(seconds / 10)
    extra.append((now(), has_extra))


def inject(fault: str, rng: random.Random) -> None:
    one, seconds = rng.choice(nodes), rng.choice([1.5, 4, 9, 16, 22])
    spared = rng.choice("abc")
    hit = (
        [n for n in nodes if n.zone == one.zone]
        if fault.endswith("-zone")
        else list(nodes)
        if fault == "kill-all"
        else [n for n in nodes if n.zone != spared]
        if fault == "two-zones"
        else []
        if fault in ("join", "reload", "silent-sender", "bucket-away")
        else [one]
    )
    rest = [n for n in nodes if n not in hit]
    if fault == "cut-link":
        rest = [rng.choice(rest)]
    affected = hit + rest * (fault == "cut-link")
    state.hit, state.fault = set(affected), f"{fault} {'+'.join(n.name for n in affected)}".strip()
    state.strict &= fault not in ("kill-all", "two-zones") and not (fault == "bucket-away" and ARGS.blocks)
    # Of two nodes that cannot hear each other, one cannot know what the other has confirmed.
    state.strict &= ARGS.nodes > 2 or fault not in ("pause", "cut", "cut-link", "one-way", "wrong-clock")
    # Nor can it tell that from a crash, until it has the lease. Without a bucket, only the first node needs none.
    state.strict &= len(nodes) > 2 or fault not in ("kill", "wipe") or not (ARGS.bucket or one is nodes[0])
    state.lost |= fault == "wipe" and not state.strict
    if fault == "silent-sender":
        seconds = 14
    say(f"{state.fault} for {seconds} s" + ("" if state.strict else "; refusals are allowed"))
    counts[f"fault {fault}"] += 1
    if fault in ("kill", "kill-zone", "kill-all", "two-zones", "wipe", "restart"):
        stop_and_start(fault, hit, seconds)
    elif fault == "pause":
        pause(one, seconds)
    elif fault in ("cut", "cut-zone", "cut-link", "one-way", "blind"):
        drop_packets(fault, hit, rest, seconds, rng)
    elif fault in ("wrong-clock", "full-disk", "bucket-away"):
        trouble_machines(fault, one, seconds, rng)
    elif fault == "join" and len(nodes) <= ARGS.nodes:
        node = Node(len(everyone) + 1, one.zone)
        node.start()
        node.wait()
        nodes.append(node)
    elif fault == "leave" and len(nodes) > max(3, ARGS.nodes - 1) and sum(n.zone == one.zone for n in nodes) > 1:
        if wait_for(lambda: one.call("/-/safe-to-stop")[0] == 200, 30):
            one.stop(signal.SIGTERM)
            nodes.remove(one)
    elif fault == "reload":
        reload(seconds, rng)
    elif fault == "silent-sender":
        silent_senders.add(rng.choice("ab"))
        time.sleep(seconds)
        silent_senders.clear()
    state.fault = "after " + state.fault


def disturb() -> None:
    """A fault that begins in a settled cluster must not show on other nodes. One that follows at once may cause refusals."""
    rng, end, deck = random.Random(ARGS.seed), time.time() + ARGS.seconds, []
    while time.time() < end and ARGS.faults != "none":
        deck = deck or rng.sample(ARGS.faults.split(","), ARGS.faults.count(",") + 1)
        time.sleep(rng.uniform(2, 6))
        is_patient = rng.random() < 0.4 or deck[-1] in SICKNESSES
        state.strict = wait_for(lambda: now() >= state.unsettled_until and is_settled(), 60 if is_patient else 0)
        (sicken if deck[-1] in SICKNESSES else inject)(deck.pop(), random.Random(rng.random()))
    time.sleep(max(0, end - time.time()))
