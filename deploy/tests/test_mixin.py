"""The rules and dashboards, against their unit tests and against the metrics of real nodes."""

import json
import re
import unittest

import yaml

from support import DEPLOY, KOIOS, LOCAL, Process, query, request, run, scratch, until

MIXIN = DEPLOY / "mixin"
RULE_FILES = sorted(MIXIN.rglob("*.rules.yml"))
RULES = [rule for file in RULE_FILES for group in yaml.safe_load(file.read_text())["groups"] for rule in group["rules"]]
# Names with their matchers. Functions and lists of labels also have underscores, but none of these beginnings.
SELECTOR = re.compile(r"\b(?:koios_|prometheus_|thanos_|process_|\w+:)[\w:]+(?:\{[^}]*\})?")


def panel_queries():
    for file in MIXIN.glob("dashboards/*.json"):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel["targets"]:
                yield re.sub(r"\$\w+", ".*", target["expr"].replace("$__rate_interval", "1m"))


def start_node(port, config, *flags):
    home = scratch()
    (home / "koios.yml").write_text(yaml.safe_dump(config))
    listeners = [f"--{kind}.listen-address=127.0.0.1:{port + i}" for i, kind in enumerate(["web", "grpc", "cluster"])]
    return Process(KOIOS, *listeners, *flags, cwd=home)


class Mixin(unittest.TestCase):
    def test_the_unit_tests_pass_in_koios_and_in_promtool(self):
        for program in (KOIOS, "promtool"):
            run(program, "test", "rules", MIXIN / "tests.yml")

    def test_each_alert_has_a_unit_test_and_a_runbook(self):
        alerts = {rule["alert"]: rule for rule in RULES if "alert" in rule}
        tested = {test["name"] for test in yaml.safe_load((MIXIN / "tests.yml").read_text())["tests"]}
        runbooks = DEPLOY.parent / "docs/operate/runbooks"
        self.assertEqual(alerts.keys() - tested, set())
        self.assertEqual({page.stem for page in runbooks.glob("Koios*")}, set(alerts))
        for name, rule in alerts.items():
            self.assertEqual(rule["annotations"]["runbook"], f"docs/operate/runbooks/{name}.md")
            self.assertIn(f"({name}.md) | {rule['labels']['severity']} |", (runbooks / "README.md").read_text())

    def test_data_sources_are_named_as_grafana_7_expects(self) -> None:
        for file in MIXIN.glob("dashboards/*.json"):
            dashboard = json.loads(file.read_text())
            for user in dashboard["panels"] + dashboard["templating"]["list"][1:]:
                self.assertEqual(user["datasource"], "${datasource}")
            # Later versions convert these names only in a dashboard below this version.
            self.assertLess(dashboard["schemaVersion"], 33)

    def test_generated_files_are_current(self):
        run(DEPLOY / "generate", "--check")

    def test_every_selector_and_every_panel_finds_series_of_real_nodes(self):
        # Some metrics exist only with service discovery, an Alertmanager, backups or an object store, some only without one.
        closed = "127.0.0.1:9999"
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(file) for file in RULE_FILES],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [closed]}]}]},
            "remote_write": [{"url": f"http://{closed}"}],
            "scrape_configs": [{
                "job_name": "any-name",
                "static_configs": [{"targets": [LOCAL, "127.0.0.1:9190"]}],
                "http_sd_configs": [{"url": f"http://{closed}"}],
            }],
        }
        bucket = f"--objstore.config={{type: FILESYSTEM, config: {{directory: {scratch()}}}}}"
        # No query of this test ends with a server error.
        expressions = [rule["expr"].replace('{code=~"5.."}', "") for rule in RULES]
        wanted = {selector for expr in expressions for selector in SELECTOR.findall(expr)}
        wanted |= {rule["record"] for rule in RULES if "record" in rule} | set(panel_queries())
        self.assertGreater(len(wanted), 80)
        of_refusals = {expr for expr in wanted if "koios_head_refused_source_samples" in expr}
        wanted -= of_refusals

        def all_have_series():
            wanted.difference_update([expr for expr in wanted if query(LOCAL, expr)])
            assert not wanted, wanted
            return True

        budgets = {"series_budgets": [{"selector": "other", "series": 1}]}
        with start_node(9190, {"koios": {"backup": {"directory": "backups"}, "storage": budgets}}, bucket):
            # An endpoint that does not listen yet counts as down until its next check, which an alert would show.
            until("the endpoint", lambda: request("http://127.0.0.1:9190/-/ready"))
            with start_node(9090, config, "--endpoint=127.0.0.1:9191", "--rules.own-cluster"):
                until("series", all_have_series, seconds=90, pause=2)
                alerts = {series["metric"]["alertname"] for series in query(LOCAL, "ALERTS")}
                # The Alertmanager cannot be reached, so the nodes are degraded.
                expected = {"KoiosDiscoveryFailing", "KoiosRuleEvaluationsMissed", "KoiosClusterDegraded"}
                self.assertLessEqual(alerts, expected)
        wanted |= of_refusals
        with start_node(9090, {**config, "koios": {"storage": {"max_series_per_metric": 1}}}):
            until("series of a node that refuses some", all_have_series, seconds=90, pause=2)
