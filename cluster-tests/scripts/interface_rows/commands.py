"""The commands, each with that of promtool or Thanos. They run in the directory that `write_files` fills."""

import json
import os
import shutil
import time
from pathlib import Path

from interface_rows import load
from interface_rows.routes import QUERY
from servers import label_blocks

URL = "URL"
RANGE = [f"--start={int(time.time()) - 600}", f"--end={int(time.time()) + 600}"]
BUCKETS = {name: f"--objstore.config-file={name}.yml" for name in ["one", "many"]}
COPY = ["--objstore-to.config-file=copy.yml", "--single-run", "--compaction=1", "--resolution=0s"]
# Arguments that both take.
OF_PROMTOOL = {
    "check config": ["check", "config", "config.yml"],
    "check rules": ["check", "rules", "rules.yml"],
    "check metrics": ["check", "metrics"],
    "check ready": ["check", "ready", f"--url={URL}"],
    "test rules": ["test", "rules", "tests.yml"],
    "query instant": ["query", "instant", URL, "pod_3_total"],
    "query range": ["query", "range", *RANGE, "--step=15s", URL, "pod_3_total"],
    "query series": ["query", "series", "--match=pod_3_total", URL],
    "query labels": ["query", "labels", URL, "pod"],
    "tsdb analyze": ["tsdb", "analyze", "blocks"],
    "tsdb dump": ["tsdb", "dump", '--match={__name__=~"pod_1.*"}', "blocks"],
}
OF_THANOS = {
    "bucket ls": ["bucket", "ls", BUCKETS["many"]],
    "bucket inspect": ["bucket", "inspect", BUCKETS["many"]],
    "bucket verify": ["bucket", "verify", BUCKETS["one"]],
    "bucket replicate": ["bucket", "replicate", BUCKETS["one"], *COPY],
}
OWN = [["cluster", "status"], ["cluster", "explain", f"--query={QUERY}"], ["cluster", "unused-metrics"], ["cluster", "audit"]]


def rows(promtool: str, thanos: str) -> dict[str, tuple[list[str], list[str]]]:
    """The arguments of Koios, and the command of its peer if there is one."""
    found = {row: (arguments, [promtool, *arguments]) for row, arguments in OF_PROMTOOL.items()}
    found["tsdb ls"] = ["tsdb", "ls", "many"], [promtool, "tsdb", "list", "many"]
    found["promql format"] = ["promql", "format", QUERY], [promtool, "--experimental", "promql", "format", QUERY]
    text = [promtool, "tsdb", "dump-openmetrics", "--match=pod_3_total", "blocks"]
    found["export"] = ["export", "--match=pod_3_total", *RANGE, f"--url={URL}"], text
    found |= {row: (arguments, [thanos, "tools", *arguments]) for row, arguments in OF_THANOS.items()}
    found["backup"] = ["backup", "copy", f"--url={URL}"], []
    return found | {" ".join(arguments[:2]): ([*arguments, f"--url={URL}"], []) for arguments in OWN}


def write_files(root: Path, snapshot: Path, size: load.Size) -> None:
    """`root` has the configuration and the rules already. `snapshot` has the blocks of a Prometheus."""
    (root / "metrics.txt").write_bytes(load.page("/app", families=size.targets * load.FAMILIES))
    series = [{"series": 'up{instance="p0"}', "values": "1x10"}]
    check = {"expr": "count(ALERTS)", "eval_time": "10m", "exp_samples": [{"labels": "{}", "value": size.groups}]}
    tests = {"rule_files": ["rules.yml"], "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [check]}]}
    (root / "tests.yml").write_text(json.dumps(tests))
    shutil.copytree(snapshot, root / "blocks")
    (root / "blocks" / "wal").mkdir()
    label_blocks(shutil.copytree(snapshot, root / "one"), {"site": "a"})
    path = next(root.glob("one/*/meta.json"))
    for n in range(size.blocks):
        copy = root / "many" / f"{path.parent.name[:-4]}{n:04}"
        shutil.copytree(path.parent, copy, copy_function=os.link, ignore=shutil.ignore_patterns("meta.json"))
        meta = json.loads(path.read_text().replace(path.parent.name, copy.name))
        (copy / "meta.json").write_text(json.dumps(meta))
    for name in ["one", "many", "copy"]:
        (root / f"{name}.yml").write_text(json.dumps({"type": "FILESYSTEM", "config": {"directory": name}}))
