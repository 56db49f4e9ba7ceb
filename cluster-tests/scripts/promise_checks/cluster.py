"""The nodes, each in a network namespace of its own."""

import json
import random
import subprocess
import threading
import urllib.parse
from typing import Any

from probes import Json, call, now, wait_for
from promise_checks.machine import Machine
from promise_checks.settings import ARGS, LOOKBACK, NET, PREFIX, T0
from promise_checks.verdicts import counts, record, state, verdict
from servers import KOIOS

last_answer = threading.local()


def is_warned() -> bool:
    """Whether the last answer to this thread had a warning. It may then lack whole steps, or labels."""
    return last_answer.is_warned


def run(command: str, text: str | None = None) -> None:
    subprocess.run(command.split(), input=text, text=True, check=True)


class Node:
    def __init__(self, number: int, zone: str) -> None:
        self.name, self.zone, self.ip, self.process, self.serving = f"n{number}", zone, NET + str(number), None, False
        self.space, self.dir = PREFIX + self.name, f"{ARGS.out}/{self.name}"
        self.machine, self.domain, self.avoided_until = Machine(self.dir), "", 0
        run(f"ip netns add {self.space}")
        everyone.append(self)
        run(f"ip link add {self.name} type veth peer name eth0 netns {self.space}")
        run(f"ip link set {self.name} master br0 up")
        run(f"ip -n {self.space} -batch -", f"link set lo up\naddr add {self.ip}/24 dev eth0\nlink set eth0 up\n")

    def start(self) -> None:
        flags = [
            f"--config.file={ARGS.out}/koios.yml",
            f"--storage.path={self.dir}",
            f"--node.name={self.name}{self.domain}",
            f"--zone={self.zone}",
            f"--cluster.advertise-address={self.ip}:7946",
            "--join=" + ",".join(n.ip for n in everyone[: ARGS.nodes]),
            f"--cluster.secret-file={self.dir}.secret",
            "--web.enable-lifecycle",
            f"--query.lookback-delta={LOOKBACK}ms",
            "--rules.alert.resend-delay=10s",
        ]
        flags += [f"--objstore.config-file={ARGS.out}/bucket.yml"] * ARGS.bucket
        flags += ["--query.cache-min-samples=0"] * (everyone.index(self) % 2)  # By default, these queries are too small for the cache.
        with open(self.dir + ".secret", "w") as secret:
            secret.write("the secret of the nodes of this test")
        launcher = ["ip", "netns", "exec", self.space] + self.machine.launcher()
        with open(self.dir + ".log", "ab") as log:
            self.process = subprocess.Popen([*launcher, KOIOS, *flags], stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT)

    def wait(self) -> None:
        self.serving = wait_for(lambda: self.call("/-/ready", timeout=2)[0] == 200, 45)
        verdict("a node becomes ready", not self.serving and self.name)

    def stop(self, how: int) -> None:
        self.serving = False
        self.process.send_signal(how)
        disturbed.append((self.ip, now()))
        self.process.wait(120)

    def drop(self, *rules: str) -> None:
        """Replaces the rules by which the node drops what it receives."""
        body = "".join(f"{rule} drop; " for rule in rules)
        run(
            f"ip netns exec {self.space} nft -f -",
            f"flush ruleset\ntable ip f {{ chain i {{ type filter hook input priority 0; {body}}}; }}\n",
        )

    def call(self, path: str, body: bytes | None = None, headers: dict[str, str] | None = None, timeout: float = 8) -> tuple[int, bytes]:
        began = now()
        answer = call(f"{self.ip}:9090", path, body, headers or {}, timeout)
        if state.sick and self in state.hit and now() - began > 2000:  # As a load balancer does; else the senders would fall behind.
            self.avoided_until = now() + 20_000
        return answer

    def cluster(self) -> Json:
        """What `/cluster` shows, or nothing."""
        status, body = self.call("/api/v1/cluster")
        return json.loads(body)["data"] if status == 200 else {}

    def ask(self, path: str, params: Json, headers: dict[str, str] | None = None) -> Any:
        """The data of an answer with status 200, otherwise None. A warning excuses no value: see `is_warned`."""
        is_owed = state.strict and self not in state.hit
        status, body = self.call(f"/api/v1/{path}?{urllib.parse.urlencode(params)}", headers=headers)
        answer = json.loads(body) if status == 200 else {}
        kind = "refused" if status == 503 else "failed" if status != 200 else "warned" if answer.get("warnings") else "complete"
        counts[f"answers {kind}"] += 1
        if kind == "refused":
            record("refusals.txt", now() - T0, state.fault, self.name, params, body[:600])
        if is_owed and state.strict and self not in state.hit:
            counts[f"answers {kind} on healthy nodes while at most one zone was affected"] += 1
            said = answer.get("warnings") or body[:200]
            verdict("one zone down is a normal day: reads", kind != "complete" and f"{self.name} {kind} {params}: {said}")
        last_answer.is_warned = kind == "warned"
        return answer.get("data")


everyone: list[Node] = []  # With those that have left.
nodes: list[Node] = []
disturbed: list[tuple[str, int]] = []  # The address of a node, and when it was stopped, paused or cut off from the targets.
outages: list[range] = []  # Times at which more than one zone was down.


def clean_up() -> None:
    for node in everyone:
        if node.process:
            node.process.kill()
            node.process.wait()
        subprocess.run(["ip", "netns", "del", node.space])


def any_node(rng: random.Random) -> Node:
    return rng.choice([n for n in nodes if n.serving and n.avoided_until < now()] or nodes)


def sources(group: list[Node]) -> str:
    return "ip saddr { " + ", ".join(n.ip for n in group) + " }"


def unsettled() -> list[str]:
    """The nodes that are not ready and at work, or say that they alone, or their zone alone, may have more than a second of data."""
    members = nodes[0].cluster().get("nodes", [])
    doubts = ["singleCopyRanges", "lostRanges"] + ["singleZoneRanges"] * any(n.zone != nodes[0].zone for n in nodes)
    found = [
        f"{m['name']} is {m['state']} with the roles {m['roles']}" for m in members if m["state"] != "ready" or "rules" not in m["roles"]
    ]
    found += [
        f"{m['name']} has {kind} from {r['from'] - T0} until {r['until'] and r['until'] - T0}"
        for m in members
        for kind in doubts
        for r in (m.get("head") or {}).get(kind, [])
        if r["until"] is None or r["until"] - r["from"] > 1000
    ]
    return found if members else [f"{nodes[0].name} does not answer"]


def is_settled() -> bool:
    return not unsettled()
