#!/usr/bin/env python3
"""Measures one querier over distant sites, beside Thanos in distributed mode. KOIOS, PROMETHEUS and THANOS name the programs.

Each site has half an hour of pushed samples, and is 80 ms away. Without THANOS only Koios is measured.
"""

import argparse
import asyncio
import contextlib
import json
import threading
import time
import urllib.parse

import pod_load
import remote_write
import servers
from comparison import Comparison, summary, wait_for
from servers import System, get

DELAY_SECONDS = 0.04
RATE = "rate(pod_3_total[5m])"
QUERIES = {
    "sum by (rate), 1 series in 50": f"sum by (namespace) ({RATE})",
    "topk": f"topk(10, {RATE})",
    "join": pod_load.JOIN.replace("on (pod)", "on (region, pod)"),
    "sum, all": f"sum({pod_load.ALL})",
}


class Links:
    """TCP proxies that delay, limit and count what passes."""

    def __init__(self, mbits: float) -> None:
        self.bytes = 0
        self.rate = mbits * 1e6 / 8
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def endpoint(self, flag: str) -> str:
        """Takes a flag that ends with the port of a site."""

        async def connect(near_in: asyncio.StreamReader, near_out: asyncio.StreamWriter) -> None:
            with contextlib.suppress(OSError):
                far_in, far_out = await asyncio.open_connection("127.0.0.1", int(flag.rsplit(":", 1)[1]))
                await asyncio.gather(self.copy(near_in, far_out), self.copy(far_in, near_out))

        server = asyncio.run_coroutine_threadsafe(asyncio.start_server(connect, "127.0.0.1", 0), self.loop).result()
        return f"--endpoint=127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def copy(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        free = 0.0
        while piece := await source.read(1 << 16):
            self.bytes += len(piece)
            free = max(free, self.loop.time()) + len(piece) / self.rate
            self.loop.call_at(free + DELAY_SECONDS, sink.write, piece)


def start_site(site: System, is_koios: bool, region: int, args: argparse.Namespace, seconds: range) -> str:
    """Returns a flag with its gRPC port. Blocks of five minutes are cut from the older samples."""
    config = {"global": {"external_labels": {"region": f"r{region}"}}, "scrape_configs": []}
    if is_koios:
        storage = {"block_range": "5m", "out_of_order_window": "10m"} if args.blocks else {}
        flags = ["--tenants.enabled"] * args.tenants + [servers.bucket_flag(site.root / "bucket")] * args.blocks
        site.start_koios(args.nodes, config | {"koios": {"storage": storage}}, *flags)
    else:
        flags = [f"--storage.tsdb.{bound}-block-duration={'10m' if args.blocks else '2h'}" for bound in ("min", "max")]
        site.start_prometheus("data", config, "--web.enable-remote-write-receiver", *flags)
    pod_load.push([site.url], args.series // pod_load.TARGET_SERIES, seconds)
    if args.blocks:
        servers.until("block", lambda: list(site.root.glob("*/*/meta.json")), 1)
    if is_koios:
        return next(flag for flag in site.last_command if flag.startswith("--grpc."))
    return site.start_thanos("query", site.start_thanos("sidecar", f"--prometheus.url={site.url}"))


def measure(is_koios: bool, args: argparse.Namespace, seconds: range) -> tuple[dict[str, float], list[float]]:
    """The figures, and the sum of each answer."""
    figures, sums, links = {}, [], Links(args.mbits)
    with System() as top:
        sites = [top.enter_context(System()) for _ in range(args.sites)]
        endpoints = [links.endpoint(start_site(site, is_koios, n, args, seconds)) for n, site in enumerate(sites)]
        if is_koios:
            top.start_koios(1, {"scrape_configs": []}, *endpoints, *["--tenants.enabled"] * args.tenants)
        else:
            top.start_thanos("query", "--query.mode=distributed", "--query.promql-engine=thanos", *endpoints)
        if args.tenants:
            servers.OPENER.addheaders.append(("X-Scope-OrgID", "shop"))
            top.callback(servers.OPENER.addheaders.pop)
        wait_for(top, "count(pod_3_total)", args.sites * args.series // 50, time=seconds[-1])

        def is_idle() -> bool:
            before = sum(site.cpu() for site in sites)
            time.sleep(2)
            return sum(site.cpu() for site in sites) - before < 0.4

        servers.until("end of compaction", is_idle)

        def run(query: str, shift: int) -> tuple[float, float, float, float]:
            """Steps that are shifted by no multiple of 15 s are not cached."""
            params = {"query": query, "start": seconds[20] + shift, "end": seconds[-3] + shift, "step": 15, "partial_response": "false"}
            cpu, sent, began = top.cpu(), links.bytes, time.monotonic()
            body = get(f"{top.url}/api/v1/query_range?{urllib.parse.urlencode(params)}")
            return (time.monotonic() - began) * 1e3, (links.bytes - sent) / 1e3, (top.cpu() - cpu) * 1e3, summary(json.loads(body)["data"])[1]

        results = {row: [run(query, shift) for shift in (1, 2)] for row, query in QUERIES.items()}
        results["sum, all, one step later"] = [run(QUERIES["sum, all"], 17)]
        for row, runs in results.items():
            ms, kb, cpu, total = map(min, zip(*runs, strict=True))
            figures |= {f"{row}: ms": ms, f"{row}: kB between sites": kb, f"{row}: CPU ms of the querier": cpu}
            sums.append(total)
        return figures | {"peak memory of the querier, MB": top.memory("VmHWM") / 1e6}, sums


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=2)
    parser.add_argument("--nodes", type=int, default=1, help="of Koios at each site")
    parser.add_argument("--series", type=int, default=100_000, help="at each site")
    parser.add_argument("--mbits", type=float, default=100, help="of each link")
    parser.add_argument("--blocks", action="store_true")
    parser.add_argument("--tenants", action="store_true")
    args = parser.parse_args()
    if args.tenants:
        remote_write.HEADERS["X-Scope-OrgID"] = "shop"
    end = int(time.time())
    with System() as unused:
        table = Comparison(dict.fromkeys(["Koios", "Thanos"][: 1 + bool(servers.THANOS)], unused))
    results = {name: measure(name == "Koios", args, range(end - 1800, end, 15)) for name in table.systems}
    table.rows = {row: {name: figures[row] for name, (figures, _) in results.items()} for row in results["Koios"][0]}
    if any(abs(a / b - 1) > 1e-6 for _, sums in results.values() for a, b in zip(sums, results["Koios"][1], strict=True)):
        table.problems.append(f"the answers differ: {[sums for _, sums in results.values()]}")
    table.finish(f"{args.sites} sites of {args.series:,} series", {"ratio": ("Koios", ["Thanos"])} if servers.THANOS else {})


if __name__ == "__main__":
    main()
