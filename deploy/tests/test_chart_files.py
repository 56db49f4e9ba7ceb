"""What the chart makes of the user's files: they mean the same in a pod, and its check refuses what a node would refuse."""

import json
import os
import random
import re
import subprocess
import unittest
from pathlib import Path

import yaml

from support import DEPLOY, KOIOS, LOCAL, Process, api, built, directory_with, files_of, request, run, scratch, until

CHART = built("*.tgz")
SEEDS = range(200 if os.environ.get("KOIOS_TEST_ALL_CASES") == "1" else 12)
# Values that a YAML library or Helm reads or writes differently, as they stand in a file.
SCALARS = [
    "NO", "yes", "on", "y", "True", "1.10", "007123", "0x1F", "0o17", "1e3", "1_000", "12:30", "2024-01-01", "-0", ".inf", ".nan",
    "12345678901234567890123", "!!str 1.0", "'null'", "'it''s'", '"a\\tb\\u0085"', "'{{ .Values }}'", "<no value>", "a#b", "'--- a'",
    "größe 🙂", "'a\u2028b'", "a\u00a0b", "|\n{0}a \n{0}---\n{0}\tb", "|+\n{0}a\n\n", ">-\n{0}a\n{0}b", "long " * 40 + "line",
]
CHART_JOBS = ["koios", "kubernetes-pods"]


def random_jobs(choose: random.Random) -> str:
    def scalar() -> str:
        return choose.choice(SCALARS).replace("{0}", " " * 8)

    return "".join(
        f"- job_name: {name}\n  honor_labels: {choose.choice(['yes', 'Off', 'true'])}  # job_name: koios\n"
        f"  basic_auth:\n    username: &user{n} {scalar()}\n    password: {scalar()}\n"
        f"  relabel_configs:\n  - <<: {{target_label: on, replacement: *user{n}}}\n    regex: {choose.choice(SCALARS[:17])}\n"
        f"  params:\n    {choose.choice(SCALARS[:10])}:\n    - {scalar()}\n"
        for n, name in enumerate(choose.sample(["koios", "'kubernetes-pods'", "no", "1.10", "koios-2"], choose.randint(1, 3))))


def random_file(choose: random.Random) -> bytes:
    sections = [f"scrape_configs:\n{random_jobs(choose)}"]
    sections += choose.sample(["rule_files: [007]\n", "global: {external_labels: {n: NO, v: 1.10}}\n", "alerting:\n"], choose.randint(0, 3))
    choose.shuffle(sections)
    text = choose.choice(["", "\n", "---\n", "  # own\n", "---\n---\n"]) + "".join(sections)
    text = choose.choice([text, text.rstrip("\n"), text + "\n\n", text + "...\n"])
    return text.replace("\n", choose.choice(["\n", "\n", "\r\n"])).encode(choose.choice(["utf-8"] * 3 + ["utf-8-sig", "utf-16"]))


def pod_of(kind: str, values: dict, files: dict[str, bytes]) -> tuple[Path, list[str]]:
    """Renders the chart with `files` for --set-file. Returns the pod's /etc/koios, and its flags with that directory."""
    given, root = directory_with(files), scratch()
    flags = [f"--set-file={key}={given / key}" for key in files]
    text = run("helm", "template", "koios", CHART, "-f-", *flags, input=yaml.safe_dump({"mixin": {"rules": False}} | values, default_style='"'))
    objects = list(filter(None, yaml.load_all(text, yaml.CSafeLoader)))
    stored = {item["metadata"]["name"]: item for item in objects if item["kind"] in ("ConfigMap", "Secret")}
    [pod] = [item["spec"]["template"]["spec"] for item in objects if item["kind"] == kind]
    for volume in pod["volumes"]:
        if name := volume.get("configMap", {}).get("name") or volume.get("secret", {}).get("secretName"):
            directory_with(files_of(stored[name])).rename(root / volume["name"])
    return root, [re.sub(r"\$\(\w+\)", "a", arg).replace("/etc/koios", str(root)) for arg in pod["containers"][0]["args"]]


class Meaning(unittest.TestCase):
    FILES = dict.fromkeys(["koios.yml", "additional-jobs", "chart-overlay"], b"")

    def setUp(self) -> None:
        self.home = directory_with(self.FILES)
        flags = ["--config.file=koios.yml", "--config.overlay-file=additional-jobs", "--config.overlay-file=chart-overlay"]
        self.enterContext(Process(KOIOS, *flags, "--roles=query", "--web.enable-lifecycle", cwd=self.home))
        until("the node", lambda: request(f"http://{LOCAL}/-/ready"))

    def meaning(self, files: dict[str, bytes]) -> dict:
        """What a node shows after it has loaded the files, with all values as text."""
        for name, content in (self.FILES | files).items():
            (self.home / name).write_bytes(content)
        request(f"http://{LOCAL}/-/reload", method="POST")
        return {"rule_files": []} | yaml.load(api(LOCAL, "status/config")["yaml"], yaml.CBaseLoader)

    def assert_same(self, original: bytes, root: Path, rule_files: list[str]) -> None:
        """The pod has the configuration of `original`, followed by the jobs and rule files of the chart."""
        wanted = self.meaning({"koios.yml": original})
        found = self.meaning({file.name: file.read_bytes() for file in root.glob("config/*") if file.name in self.FILES})
        own, jobs = wanted.pop("scrape_configs"), found.pop("scrape_configs")
        added = [name for name in CHART_JOBS if name not in [job["job_name"] for job in own]]
        self.assertEqual([job for job in jobs if job["job_name"] not in added], own)
        self.assertEqual(len(jobs), len(own) + len(added))
        self.assertEqual(found, wanted | {"rule_files": wanted["rule_files"] + rule_files})

    def test_random_configurations_mean_the_same_in_a_pod(self) -> None:
        for seed in SEEDS:
            with self.subTest(seed=seed):
                file = random_file(random.Random(seed))
                root, _ = pod_of("StatefulSet", {}, dict.fromkeys(["config", "ruleFiles.own", "objectStore.config"], file))
                # A node shows no passwords, so the bytes are compared too.
                for name in ("config/koios.yml", "config/own", "objstore/objstore.yml"):
                    self.assertEqual((root / name).read_bytes(), file.removeprefix("\ufeff".encode()))
                self.assert_same(file, root, ["own"])

    def test_additional_jobs_and_mappings_of_quoted_values_mean_the_same(self) -> None:
        for seed in SEEDS[::3]:
            with self.subTest(seed=seed):
                jobs = random_jobs(random.Random(seed))
                root, _ = pod_of("StatefulSet", {"config": ""}, {"prometheusSpec.additionalScrapeConfigs": f"---\n{jobs}".encode()})
                self.assert_same(f"scrape_configs:\n{jobs}".encode(), root, [])
        config = {"global": {"scrape_interval": "5s"}, "scrape_configs": [{"job_name": "NO", "params": {"on": SCALARS}}]}
        self.assert_same(json.dumps(config, ensure_ascii=False).encode(), pod_of("StatefulSet", {"config": config}, {})[0], [])


class Check(unittest.TestCase):
    def check(self, values: dict, **files: bytes) -> subprocess.CompletedProcess:
        _, flags = pod_of("Job", values, files)
        return subprocess.run([KOIOS, *flags], capture_output=True, text=True, timeout=120)

    def test_it_passes_what_a_node_takes(self) -> None:
        files = [file.read_bytes() for file in sorted(DEPLOY.parent.glob("config/good/*.yml"))]
        self.assertGreater(len(files), 10)
        for file in [*files, b"rule_files: [later.yml]"]:
            done = self.check({"objectStore": {"config": "{type: FILESYSTEM, config: {directory: bucket}}"}}, config=file)
            self.assertEqual(done.returncode, 0, done.stderr)
        self.assertRegex(done.stderr, "warning: .*later.yml")

    def test_it_names_what_a_node_refuses(self) -> None:
        for values, cause in [
            ({"config": "# own\nglobal:\n  scrape_intervall: 5s"}, "koios.yml:3:3"),
            ({"config": "global: ["}, "not valid YAML"),
            ({"config": "global: {scrape_timeout: 20s}", "prometheusSpec": {"scrapeInterval": "5s"}}, "timeout"),
            ({"extraArgs": ["--cluster.tls-dir=/absent"]}, "--cluster.tls-dir"),
            ({"ruleFiles": {"a.yml": "groups: [{name: a, rules: [{record: a, expr: 'sum('}]}]"}}, "a.yml"),
            ({"objectStore": {"config": {"type": "S4"}}}, "objstore.yml"),
            ({"alertmanagers": ["ftp://"]}, "--alertmanagers.url"),
            ({"extraArgs": ["--query.timeot=1m"]}, "--query.timeot"),
            ({"extraArgs": ["--log.level=loud"]}, "loud"),
            ({"extraArgs": ["--web.config.file=/absent.yml"]}, "absent.yml"),
        ]:
            with self.subTest(cause):
                done = self.check(values)
                self.assertNotEqual(done.returncode, 0)
                self.assertIn(cause, done.stderr)
