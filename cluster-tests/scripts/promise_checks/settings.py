"""The flags and sizes of a run, and the configuration that the nodes get."""

import argparse
import json
import os
import time
from pathlib import Path

from probes import Json

ARGS = argparse.Namespace()  # promises.py fills it before anything runs.
NET, LAB, PREFIX = "10.77.0.", "10.77.0.100", f"koios-promises-{os.getpid()}-"
TICK, SCRAPE, LOOKBACK = 2000, 5000, 20_000  # milliseconds
TARGETS, WIDTH, PODS = 12, 300, 5  # Copies of scraped series are compared by target from 2,000 series on.
GROUPS = 9  # So many rule groups have the same alerts, so that each node is likely to have one.
SLOPE = 10  # Of `scraped_requests_total`, per second.
T0 = int(time.time()) // 10 * 10_000


def configure(has_extra: bool) -> None:
    def job(name: str, targets: list[tuple[str, str]]) -> Json:
        return {
            "job_name": name,
            "static_configs": [
                {"targets": [f"{LAB}:8000"], "labels": {"instance": i, "__metrics_path__": f"/{path}"}} for i, path in targets
            ],
        }

    rules = [
        {"record": "pushed:count", "expr": "count(pushed_total)"},
        {"record": "recorded_tick", "expr": "scraped_tick"},
        {"alert": "Always", "expr": "count(scraped_tick) > 0", "for": "4s"},
        {"alert": "Never", "expr": f"count(scraped_tick) != {TARGETS} or count(pushed_total) != 320"},
        {"alert": "Fresh", "expr": 'pushed_fresh{id=~".*[05]"}'},
    ]
    groups = [{"name": f"g{i}", "interval": "2s", "rules": [rule]} for i, rule in enumerate(rules)]
    for i in range(GROUPS * ARGS.has_sickness):
        # `Wave` needs large answers of peers. `Watchdog` needs nothing, so even a node that is alone sends it.
        wave = 'count by (wave) (scraped_total{instance=~"t[0-5]"} * on (instance) group_left (wave) scraped_wave)'
        if "memory" in ARGS.faults:  # The first megabyte of a query is never refused. This takes two.
            wave += " and on () count_over_time(vector(1)[10m:5ms])"
        rules = [
            {"alert": "Wave", "expr": wave, "labels": {"id": "{{ $labels.wave }}-" + str(i)}},
            {"alert": "Watchdog", "expr": "vector(1)", "labels": {"id": str(i)}},
        ]
        groups.append({"name": f"same{i}", "interval": "4s", "rules": rules})
    Path(ARGS.out, "rules.yml").write_text(json.dumps({"groups": groups}))
    config = {
        "global": {"scrape_interval": f"{SCRAPE}ms", "scrape_timeout": "4s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [
            job("steady", [(f"t{i}", f"t{i}") for i in range(TARGETS)]),
            job("extra", [(f"x{i}", "extra") for i in range(3 * has_extra)]),
        ],
        "alerting": {"alertmanagers": [{"static_configs": [{"targets": [f"{LAB}:8001"]}]}]},
        "remote_write": [
            {
                "url": f"http://{LAB}:8001/write",
                "metadata_config": {"send": False},
                "write_relabel_configs": [
                    {
                        "source_labels": ["__name__", "i"],
                        "regex": "(pushed_(pod|odd|fresh)|scraped_tick);.*|pushed_(late|total);.",
                        "action": "keep",
                    }
                ],
            }
        ],
        "koios": {"receive": {"accept_ha_samples": True, "ha_failover_timeout": "8s"}},
    }
    if ARGS.blocks:
        config["koios"].update(storage={"block_range": "20s", "out_of_order_window": "40s"}, store={"rebalance_delay": "20s"})
    Path(ARGS.out, "koios.yml").write_text(json.dumps(config))
