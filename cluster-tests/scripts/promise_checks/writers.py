"""The senders of pushed series."""

import bisect
import math
import random
import time
from collections.abc import Iterator

from probes import now
from promise_checks.cluster import any_node
from promise_checks.encoding import Series, Value, encode
from promise_checks.model import Write, model, series
from promise_checks.settings import ARGS, T0, TICK
from promise_checks.verdicts import counts, lock, record, state, stopping, verdict
from remote_write import HEADERS

ODD = [-0.0, 0.1 + 0.2, 1e300, 5e-324, 2.0**53 + 2, -1234.5678, math.inf, 1e-7, 123456789.123, 1e21, -1.0, 0.0]


def write(samples: list[tuple[Series, int, Value]], rng: random.Random, modelled: bool = True) -> Write:
    """Repeats a request on any node until it is acknowledged, as Prometheus does."""
    one, request = Write(), encode(samples)
    with lock:
        for labels, t, v in samples if modelled else []:
            is_planted = ARGS.plant and dict(labels).get("i") == "3" and t // TICK % 10 == 0 and not isinstance(v, tuple)
            bisect.insort(model[labels[0][1]].setdefault(labels, []), (t, v + 1 if is_planted else v, one), key=lambda s: s[0])
    for _ in range(200):
        node = any_node(rng)
        is_owed = state.strict and node not in state.hit
        status, said = node.call("/api/v1/write", request, HEADERS, 6)
        counts[f"writes with status {status}"] += 1
        if is_owed and state.strict and node not in state.hit:
            counts[f"writes with status {status} on healthy nodes while at most one zone was affected"] += 1
            if status != 204:
                record("refused-writes.txt", now() - T0, state.fault, node.name, status, said[:300])
        if state.sick:  # A sender drops what gets such a status. It would have repeated a request to a dead node.
            verdict("no valid write is refused for good", 400 <= status < 500 and status != 429 and f"{node.name}: {status} {said[:300]}")
        if status == 204:
            one.acked = now()
        if 200 <= status < 500:
            break
        time.sleep(0.3)
    return one


def ticks(offset: int = 0) -> Iterator[tuple[int, int]]:
    for k in range((now() - T0) // TICK + 1, 10**6):
        if stopping.wait(max(0, T0 + k * TICK + offset - now()) / 1000):
            return
        yield k, T0 + k * TICK + offset


def push_steady() -> None:
    """Counters with resets, histograms, floats that are hard to encode, and series that come and go."""
    rng = random.Random(ARGS.seed)
    for k, t in ticks():
        samples = [(series("pushed_total", i=i, g=i % 4), t, float(((k + i) % 37 + 1) * (i + 1))) for i in range(320)]
        samples += [(series("pushed_latency", i=i), t, (k + i, 2 * k + i + 1)) for i in range(6)]
        samples += [(series("pushed_odd", i=i), t, ODD[(k + i) % len(ODD)]) for i in range(6)]
        samples += [(series("pushed_pod", pod=f"p{i}-{(k + i) // 7}"), t, float(k)) for i in range(12)]
        samples += [(series("pushed_weight", g=g), t, float(g + 2)) for g in range(4)]
        write(samples, rng)


def push_late() -> None:
    """Each third sample comes after its successors."""
    rng, first = random.Random(ARGS.seed + 1), None
    for k, _ in ticks():
        first = first or k
        for j in [k] * (k % 3 != 0) + [k - 11] * ((k - 11) % 3 == 0 and k - 11 >= first):
            write([(series("pushed_late", i=i, g=i % 4), T0 + j * TICK, float(1000 * j + i)) for i in range(240)], rng)


def push_fresh() -> None:
    """Asks for a series that does not exist, which earns leases, then writes it and asks again at once."""
    rng = random.Random(ARGS.seed + 2)
    for k, t in ticks(700):
        reader, query = any_node(rng), {"query": f'pushed_fresh{{id="{k}"}}', "time": t / 1000}
        reader.ask("query", query)
        if write([(series("pushed_fresh", id=k), t, float(k))], rng).acked < math.inf and (data := reader.ask("query", query)):
            verdict("a new series shows as soon as it is acknowledged", len(data["result"]) != 1 and f"{reader.name} {query}: {data}")


pair_writes, silent_senders = {"a": {}, "b": {}}, set()


def push_pair(replica: str, offset: int) -> None:
    rng = random.Random(ARGS.seed + offset)
    for k, t in ticks(offset):
        if replica not in silent_senders:
            pair_writes[replica][k] = write([(series("pair_tick", cluster="pair", __replica__=replica), t, float(k))], rng, False)
