#!/usr/bin/env python3
"""What many tenants cost one node in an object store with latency, beside a Receive, a Store, a Querier and a Compactor of Thanos.

Each tenant has one series. The bucket has two days of it, and the blocks of two hours that compaction has replaced.

`times`: the start until a whole answer, the uploads of one cut, and the stop. Blocks are cut each minute. Takes about eight minutes.
`requests`: the requests of `--idle` seconds and of one cut, extrapolated to 30 days. Merges are not counted.

KOIOS and THANOS name the programs.
"""

import argparse
import contextlib
import json
import sys
import time
import urllib.parse
import urllib.request
from pathlib import Path

import remote_write
from comparison import print_table
from large_installation import ulid
from servers import THANOS, System, free_address, get, make_blocks, until
from slow_s3 import Request, SlowS3

DELAY_S = 0.03
HOUR_MS = 3_600_000
CUT_MS = 2 * HOUR_MS
MONTH_S = 30 * 86_400
# One every ten minutes for two days.
SAMPLES = 288


def history(root: Path, tenants: list[str], end_ms: int) -> dict[str, bytes]:
    """The objects of the bucket."""
    times = list(range(end_ms - 48 * HOUR_MS, end_ms, 48 * HOUR_MS // SAMPLES))
    series = json.dumps({"metric": {"__name__": "m"}, "values": [1] * SAMPLES, "timestamps": times})
    make_blocks(root / "made", [series], {"a": "b"}, is_long=False)
    objects = {}
    for path in root.glob("made/*/meta.json"):
        files = {str(file.relative_to(path.parent)): file.read_bytes() for file in path.parent.rglob("*") if file.is_file()}
        meta = json.loads(files.pop("meta.json"))
        is_raw = not meta["thanos"]["downsample"]["resolution"]
        starts = range(meta["minTime"] // CUT_MS * CUT_MS, meta["maxTime"], CUT_MS)
        for tenant in tenants:
            thanos = meta["thanos"] | {"labels": {"receive": "old", "tenant_id": tenant}}
            sources = {ulid(start, f"{tenant} {start}"): start for start in starts}
            name = ulid(meta["maxTime"], f"{tenant} {meta['ulid']}")
            blocks = {name: meta | {"compaction": {"level": 3, "sources": list(sources)}, "thanos": thanos | {"source": "compactor"}}}
            for source, start in sources.items() if is_raw else ():
                span = {"minTime": start, "maxTime": start + CUT_MS, "compaction": {"level": 1, "sources": [source]}}
                blocks[source] = meta | span | {"thanos": thanos | {"source": "receive"}}
                mark = {"id": source, "version": 1, "deletion_time": min(start + 12 * HOUR_MS, end_ms) // 1000}
                objects[f"{source}/deletion-mark.json"] = json.dumps(mark).encode()
            for name, of_block in blocks.items():
                objects |= {f"{name}/{file}": content for file, content in files.items()}
                objects[f"{name}/meta.json"] = json.dumps(of_block | {"ulid": name}).encode()
    return objects


def send(request: urllib.request.Request) -> None:
    """Thanos refuses the first writes of a tenant."""
    until("accepted write", lambda: get(request) is not None)


class Installation(contextlib.ExitStack):
    """Koios or Thanos, with a store of its own."""

    def __init__(self, name: str, objects: dict[str, bytes], tenants: list[str], block_range: str) -> None:
        super().__init__()
        self.system = self.enter_context(System())
        self.store = self.enter_context(SlowS3(self.system.root, DELAY_S))
        self.store.objects |= objects
        self.old = set(objects)
        self.name = name
        self.tenants = tenants
        self.block_range = block_range

    def start(self) -> float:
        """Returns the seconds until the history of the last tenant is whole."""
        began = time.monotonic()
        if self.name == "Koios":
            storage = {"block_range": self.block_range} | ({"out_of_order_window": "10s"} if self.block_range == "1m" else {})
            self.system.start_koios(1, {"koios": {"storage": storage}}, self.store.flag(), "--tenants.enabled")
            self.write_url = f"{self.system.url}/api/v1/write"
        else:
            address = free_address()
            self.write_url = f"http://{address}/api/v1/receive"
            ranges = [f"--tsdb.{end}-block-duration={self.block_range}" for end in ("min", "max")]
            listeners = [f"--remote-write.address={address}", f"--receive.capnproto-address={free_address()}"]
            receive = self.system.start_thanos("receive", *listeners, '--label=receive="new"', *ranges, self.store.flag())
            store = self.system.start_thanos("store", "--data-dir=store", self.store.flag())
            self.system.start_thanos("query", receive, store, "--query.enforce-tenancy")
        until("whole answer", self.has_history, 0.2)
        return time.monotonic() - began

    def has_history(self) -> bool:
        url = f"{self.system.url}/api/v1/query?{urllib.parse.urlencode({'query': 'sum(count_over_time(m[3d]))'})}"
        answer = json.loads(get(urllib.request.Request(url, headers={"THANOS-TENANT": self.tenants[-1]})))
        return [row["value"][1] for row in answer["data"]["result"]] == [str(SAMPLES)]

    def write(self) -> None:
        body = remote_write.encode([{"__name__": "new"}], int(time.time() * 1000), 1.0)
        for tenant in self.tenants:
            send(urllib.request.Request(self.write_url, body, remote_write.HEADERS | {"THANOS-TENANT": tenant}))

    def uploads(self, since: int) -> list[Request]:
        """The requests that have written a file of a new block."""
        puts = (request for request in self.store.requests[since:] if request.method == "PUT" and request.key not in self.old)
        return [put for put in puts if put.key.endswith(("/index", "/meta.json"))]

    def cut(self) -> float:
        """Pushes until each tenant has a new block. Returns the seconds from the first upload to the last one."""
        since = len(self.store.requests)

        def metas() -> list[Request]:
            return [request for request in self.uploads(since) if request.key.endswith("/meta.json")]

        def is_cut() -> bool:
            self.write()
            return len(metas()) >= len(self.tenants)

        until("cut", is_cut, 5)
        return metas()[len(self.tenants) - 1].arrived + DELAY_S - self.uploads(since)[0].arrived

    def stop(self) -> tuple[float, int]:
        """Stops the process that takes the samples. Returns the seconds, and the requests meanwhile."""
        self.write()
        since = len(self.store.requests)
        began = time.monotonic()
        self.system.processes[0].terminate()
        self.system.processes[0].wait()
        if len(self.uploads(since)) < 2 * len(self.tenants):
            sys.exit(f"{self.name} has not uploaded a block for each tenant")
        return time.monotonic() - began, len(self.store.requests) - since


def measure_times(objects: dict[str, bytes], tenants: list[str]) -> dict[str, dict[str, float]]:
    rows: dict[str, dict[str, float]] = {"start to a whole answer, s": {}, "uploads of a cut, s": {}, "stop, s": {}}
    for name in ("Koios", "Thanos"):
        with Installation(name, objects, tenants, "1m") as one:
            for row, seconds in zip(rows.values(), (one.start(), one.cut(), one.stop()[0]), strict=True):
                row[name] = seconds
    return rows


def count_requests(objects: dict[str, bytes], tenants: list[str], idle_s: int) -> dict[str, dict[str, float]]:
    with Installation("Koios", objects, tenants, "2h") as koios, Installation("Thanos", objects, tenants, "2h") as thanos:
        for one in (koios, thanos):
            one.start()
            one.write()
        thanos.system.start("--http-address", THANOS, "compact", "--wait", "--data-dir=compact", thanos.store.flag())
        # The first round of each loop reads everything.
        time.sleep(120)
        before = {one: len(one.store.requests) for one in (koios, thanos)}
        time.sleep(idle_s)
        idle = {one.name: (len(one.store.requests) - count) * MONTH_S / idle_s / 1e6 for one, count in before.items()}
        for process in thanos.system.processes[1:]:
            process.kill()
        cuts = {one.name: one.stop()[1] * MONTH_S * 1000 / CUT_MS / 1e6 for one in (koios, thanos)}
    return {"million requests a month: idle": idle, "million requests a month: cuts": cuts}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("load", choices=["times", "requests"])
    parser.add_argument("--tenants", type=int, default=200)
    parser.add_argument("--idle", type=int, default=900, help="seconds; a Store of Thanos lists the bucket once in 900")
    args = parser.parse_args()
    tenants = [f"team-{number}" for number in range(args.tenants)]
    with System() as scratch:
        objects = history(scratch.root, tenants, int(time.time() * 1000) // CUT_MS * CUT_MS - CUT_MS)
    rows = measure_times(objects, tenants) if args.load == "times" else count_requests(objects, tenants, args.idle)
    blocks = sum(key.endswith("/meta.json") for key in objects)
    print_table(f"{args.tenants} tenants, {blocks:,} blocks", rows, {"Koios / Thanos": ("Koios", ["Thanos"])})


if __name__ == "__main__":
    main()
