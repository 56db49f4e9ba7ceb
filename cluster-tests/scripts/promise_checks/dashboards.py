"""Many queries for one instance at once, for which a node leaves others out, beside pushes and rules with that instance."""

import math
import random

from probes import now
from promise_checks.cluster import Node, any_node
from promise_checks.model import series
from promise_checks.readers import check_scraped_raw, rows
from promise_checks.settings import TARGETS
from promise_checks.verdicts import readers_stop, verdict
from promise_checks.writers import write

# More than a node counts before it asks for leases.
PANELS = 14


def recorded_times(node: Node, matcher: str, end: int) -> set[int] | None:
    data = node.ask("query", {"query": f"recorded_tick{{{matcher}}}[1m]", "time": end / 1000})
    return {t for values in rows(data).values() for t in values} if data else None


def check_recorded(node: Node, target: str) -> None:
    """A pattern for two instances goes to all nodes."""
    end, both = now(), f'instance=~"{target}|other"'
    before, got, after = (recorded_times(node, matcher, end) for matcher in [both, f'instance="{target}"', both])
    if before and after and got is not None:
        lost = (before & after) - got
        verdict("recorded samples of an instance are in the answer", lost and f"{node.name} {target} lacks {lost}")


def check_pushed(node: Node, rng: random.Random, target: str) -> None:
    """The metric is mostly new for this instance."""
    name, t = f"pushed_beside_{rng.randrange(40)}", now()
    is_acked = write([(series(name, instance=target), t, float(t))], rng, False).acked < math.inf
    if is_acked and (data := node.ask("query", {"query": f'{name}{{instance="{target}"}}', "time": t / 1000})):
        got = [float(row["value"][1]) for row in data["result"]]
        verdict("a push to a scraped instance shows at once", got != [t] and f"{node.name} {name} {target} has {got}, not {t}")


def watch_dashboards(seed: int) -> None:
    rng = random.Random(seed)
    while not readers_stop.wait(1):
        node, target = any_node(rng), f"t{rng.randrange(TARGETS)}"
        for _ in range(PANELS):
            check_scraped_raw(node, rng, target)
        check_recorded(node, target)
        check_pushed(node, rng, target)
