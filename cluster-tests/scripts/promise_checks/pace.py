"""How long writes, queries and alerts take on the sound nodes while one node is sick. The fault `dead` meets the same bounds."""

import math
import threading
import time
from collections.abc import Callable

from probes import now, wait_for
from promise_checks.cluster import Node, is_warned
from promise_checks.encoding import encode
from promise_checks.model import series
from promise_checks.peers import alerts, waves
from promise_checks.settings import GROUPS
from promise_checks.verdicts import counts, say, thread, verdict
from remote_write import HEADERS

NOTICE_S = 15  # The cluster gets this long to notice a fault.
WATCH_S = 15  # Requests are then timed for at least this long.
REQUEST_S = 2  # Beside a dead node a request takes some hundredths of a second; one that waits for a peer takes 5 s or more.
SLOW_SHARE = 0.2  # So many requests may be slower, because the machine that runs the test may be busy.
ALERT_S = 35  # For noticing the fault, a scrape and an evaluation, with the same room.


def write(node: Node) -> bool:
    samples = [(series("timed", through=node.name, i=i), now(), 1.0) for i in range(100)]
    return node.call("/api/v1/write", encode(samples), HEADERS)[0] == 204


def query(node: Node) -> bool:
    return bool(node.ask("query", {"query": 'scraped_total{pod=~"p1.-0"}', "time": now() / 1000})) and not is_warned()


def repeat(request: Callable[[Node], bool], node: Node, took: list[float], done: threading.Event) -> None:
    """A request that fails or warns counts as endless."""
    while not done.wait(0.7):
        began = time.monotonic()
        took.append(time.monotonic() - began if request(node) else math.inf)


def judge_requests(kind: str, took: list[float]) -> str:
    slow, usual = sum(seconds > REQUEST_S for seconds in took), sorted(took)[int(len(took) * (1 - SLOW_SHARE))]
    verdict(
        f"{kind} through sound nodes are prompt",
        usual > REQUEST_S and f"{slow} of {len(took)} failed or took more than {REQUEST_S} s, up to {max(took):.1f} s",
    )
    return f"{1 - SLOW_SHARE:.0%} of the {kind} within {usual:.2f} s"


def watch(sound: list[Node], seconds: float = NOTICE_S + WATCH_S) -> None:
    """Call it as a fault begins. Returns after `seconds`, or later if it has to wait for alerts."""
    began, done, took = now(), threading.Event(), {"writes": [], "queries": []}
    waves.append(began)

    def arrivals() -> list[int]:
        return [found[0][0] for group in range(GROUPS) if (found := alerts.get(("Wave", f"{began}-{group}")))]

    time.sleep(NOTICE_S)
    threads = [
        thread(repeat, request, node, took[kind], done) for kind, request in (("writes", write), ("queries", query)) for node in sound
    ]
    wait_for(lambda: len(arrivals()) == GROUPS, ALERT_S - NOTICE_S)
    delays = [(at - began) / 1000 for at in arrivals()]
    verdict("the alerts of all groups fire in time", len(delays) < GROUPS and f"{len(delays)} of {GROUPS} after {ALERT_S} s")
    time.sleep(max(0, seconds - (now() - began) / 1000))
    done.set()
    for one in threads:
        one.join()
    waves.clear()
    counts["timed requests"] += sum(map(len, took.values()))
    figures = [judge_requests(kind, times) for kind, times in took.items()]
    say(f"  {', '.join(figures)}, {len(delays)} alerts within {max(delays, default=0):.0f} s")
