"""The servers of one shape, and the count of verdicts."""

import argparse
import collections
import json
import os
import random
import re

from answer_checks.server import Server
from answer_checks.shapes import HOUR, MINUTE, PODS, SHAPES, SPEED
from probes import Json, Problem, now
from servers import KOIOS, PROMETHEUS

counts: collections.Counter[str] = collections.Counter()


class Lab:
    """One shape. The first node is the one without pushdown."""

    def __init__(self, name: str, args: argparse.Namespace, directory: str) -> None:
        self.name, self.args, self.directory, self.traits = name, args, directory, SHAPES[name].traits.split()
        self.rng, self.nodes, self.sites, self.prometheus = random.Random(f"{args.seed} {name}"), [], {}, None
        # Whether a Prometheus can have the same samples. What is drawn depends on this, and not on whether one runs.
        self.is_comparable = not {"pair", "scraped"} & set(self.traits)
        self.speed = SPEED if "scraped" in self.traits else 1
        self.end = now() - (now() - self.rng.randrange(120) * MINUTE) % (2 * HOUR)  # The seed decides where blocks end.
        self.start = self.present = self.end - 5 * HOUR

    def servers(self) -> list[Server]:
        return self.nodes + list(self.sites.values()) + [self.prometheus] * bool(self.prometheus)

    def koios(self, name: str, flags: list[str], config: Json) -> Server:
        port = self.args.port + 2 + 3 * (len(self.nodes) + len(self.sites))
        command = [
            KOIOS,
            f"--node.name={name}",
            f"--grpc.listen-address=127.0.0.1:{port + 1}",
            f"--cluster.listen-address=127.0.0.1:{port + 2}",
        ]
        return Server(name, port, self.directory, command + flags, config, {"X-Scope-OrgID": "shop"} if "tenant" in self.traits else {})

    def add_node(self) -> None:
        config = {"rule_files": ["rules*.json"], "koios": {"query": {"push_down": bool(self.nodes)}}}
        flags = {
            "bucket": [f"--objstore.config={{type: FILESYSTEM, config: {{directory: {self.directory}/bucket}}}}"],
            "split": ["--query-range.split-interval=1h", "--query-frontend.vertical-shards=3"],
            "tenant": ["--tenants.enabled"],
            "pair": ["--query.replica-label=sender"],
        }
        flags = [flag for trait in self.traits for flag in flags.get(trait, [])] + [
            f"--join=127.0.0.1:{first.port + 2}" for first in self.nodes[:1]
        ]
        flags += ["--query.cache-min-samples=0"] * (len(self.nodes) != 1)  # By default, few of these queries would reach the cache.
        flags += [f"--endpoint-strict=127.0.0.1:{site.port + 1}" for site in self.sites.values()]
        if "scraped" in self.traits:
            targets = [
                {
                    "targets": [f"127.0.0.1:{self.args.port + 1}"],
                    "labels": {"instance": f"host{n}:0", "job": f"job{n % 3}", "__metrics_path__": f"/{n}"},
                }
                for n in range(PODS // 4 + 12)
            ]
            config["scrape_configs"] = [
                {
                    "job_name": "pods",
                    "scrape_interval": "2s",
                    "static_configs": targets,
                    "convert_classic_histograms_to_nhcb": True,
                    "always_scrape_classic_histograms": True,
                }
            ]
            config["koios"]["storage"] = {"block_range": "1m", "out_of_order_window": "30s"}
        self.nodes.append(self.koios(f"n{len(self.nodes)}", flags, config))
        self.nodes[-1].start()

    def any_node(self) -> Server:
        nodes = [node for node in self.nodes[1:] if node.process] or self.nodes
        return nodes[int(self.rng.random() * len(nodes))]

    def verdict(self, kind: str, problem: Problem, what: str | None) -> None:
        counts["failed" if problem else "passed"] += 1
        counts[kind] += 1
        if problem:
            down = "".join(f", {node.name} is down" for node in self.nodes if not node.process)
            print(f"FAILS {kind} ({self.name}, samples until {self.present / 1000}{down})\n  {what}\n  {problem}", flush=True)

    def start_servers(self) -> None:
        os.makedirs(f"{self.directory}/bucket")
        if self.is_comparable and not self.args.koios_only:
            features = "--enable-feature=promql-experimental-functions,promql-extended-range-selectors,promql-binop-fill-modifiers"
            unmerged = (
                "--no-storage.tsdb.allow-overlapping-compaction"  # A restart would drop the head beside merged blocks of late samples.
            )
            config = {"storage": {"tsdb": {"out_of_order_time_window": "30m"}}}
            self.prometheus = Server("prometheus", self.args.port, self.directory, [PROMETHEUS, features, unmerged], config)
            self.prometheus.start()
        for job in ["job0", "job1", "job2"] * ("sites" in self.traits):
            self.sites[job] = self.koios(job, [], {"global": {"external_labels": {"job": job}}})
            self.sites[job].start()
        for _ in range(SHAPES[self.name].nodes):
            self.add_node()

    def load_rules(self, groups: list[Json]) -> None:
        with open(f"{self.directory}/rules.json", "w") as file:
            json.dump({"groups": groups}, file)
        for node in self.nodes:
            node.call("/-/reload", b"")

    def print_coverage(self) -> None:
        """Shows which paths of Koios the queries have reached."""
        pages = b"".join(node.call("/metrics")[1] for node in self.nodes).decode()
        reached = {
            name: int(sum(map(float, re.findall(rf"^koios_query_{name}_total\S* (\S+)", pages, re.M))))
            for name in (
                "pushdown_fragments",
                "frontend_cached_steps",
                "frontend_sharded",
                "shared_selects",
                "slow_heads_skipped",
                "leased",
            )
        }
        blocks = sum("meta.json" in files for path, _, files in os.walk(self.directory) if "/bucket/" in path[len(self.directory) :])
        print(f"{self.name}: {blocks} blocks, {reached}", flush=True)
