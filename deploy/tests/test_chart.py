"""The Helm chart and the plain manifests on a real API server, and the life of a release with real nodes."""

import http.server
import json
import os
import threading
import time
import unittest

import yaml

from control_plane import HOST, ControlPlane
from kubelet import NAMESPACE, Kubelet, directory_with
from support import DEPLOY, KOIOS, api, built, push, query, run, until

CHART = built("*.tgz")
SERIES = [f"pushed_{n}" for n in range(20)]
TARGETS = 6
# A node leaves out a scrape when it is a whole interval late, and a busy machine stalls nodes for seconds.
INTERVAL_MS = 5000


def setUpModule():
    global plane
    plane = ControlPlane()
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": "monitoring", "labels": labels}})
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
        "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    })
    until("the new kind", lambda: plane.call("GET", "/apis/monitoring.coreos.com/v1"))


class Manifests(unittest.TestCase):
    def validate(self, text):
        run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f-", input=text)
        objects = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}
        [pod] = [item["spec"]["template"]["spec"] for (kind, _), item in objects.items() if kind == "StatefulSet"]
        files = directory_with(objects["ConfigMap", pod["volumes"][0]["configMap"]["name"]]["data"])
        run(KOIOS, "check", "config", files / "koios.yml")
        usage = run(KOIOS, "--help")
        for arg in pod["containers"][0]["args"]:
            self.assertIn(arg.split("=")[0], usage)

    def test_six_sets_of_values(self):
        files = sorted(DEPLOY.glob("helm/koios/ci/*-values.yaml"))
        self.assertEqual(len(files), 6)
        for values in files:
            with self.subTest(values.name):
                run("helm", "lint", "--strict", CHART, "-f", values)
                self.validate(run("helm", "template", "trial", CHART, "-f", values))

    def test_a_configuration_file_as_windows_saves_it(self):
        text = "\ufeff# own\r\nscrape_configs:\r\n- job_name: koios\r\n  sample_limit: 5000000\r\n"
        file = directory_with({"prometheus.yml": text}) / "prometheus.yml"
        manifests = run("helm", "template", "trial", CHART, f"--set-file=config={file}")
        self.assertIn("sample_limit: 5000000", manifests)
        self.validate(manifests)

    def test_remote_write_as_the_operator_has_it(self):
        def key(name):
            return {"name": "login", "key": name}

        entry = {
            "url": "https://a.test/write", "messageVersion": "V2.0", "enableHTTP2": False, "headers": {"X-Scope-OrgID": "a"},
            "basicAuth": {"username": key("u"), "password": key("p")},
            "tlsConfig": {"ca": {"configMap": key("ca")}, "cert": {"secret": key("crt")}, "keySecret": key("key")},
            "queueConfig": {"capacity": 5000000, "retryOnRateLimit": True, "maxRetries": 3, "minShards": 0},
            "writeRelabelConfigs": [{"action": "Replace", "sourceLabels": ["a"], "targetLabel": "b", "replacement": ""}],
        }
        spec = {"remoteWrite": [entry], "secrets": ["login", "etcd"], "sampleLimit": 7, "additionalScrapeConfigs": "- job_name: own"}
        text = run("helm", "template", "trial", CHART, "-f-", input=json.dumps({"prometheusSpec": spec}))
        objects = {item["kind"]: item for item in yaml.safe_load_all(text) if item}
        config, secret = yaml.safe_load(objects["ConfigMap"]["data"]["koios.yml"]), "/etc/prometheus/secrets/login"
        self.assertEqual(config["remote_write"], [{
            "url": "https://a.test/write", "protobuf_message": "io.prometheus.write.v2.Request", "enable_http2": False,
            "headers": {"X-Scope-OrgID": "a"}, "basic_auth": {"username_file": f"{secret}/u", "password_file": f"{secret}/p"},
            "tls_config": {"ca_file": "/etc/prometheus/configmaps/login/ca", "cert_file": f"{secret}/crt", "key_file": f"{secret}/key"},
            "queue_config": {"capacity": 5000000, "retry_on_http_429": True},
            "write_relabel_configs": [{"action": "replace", "source_labels": ["a"], "target_label": "b", "replacement": ""}],
        }])
        self.assertEqual((config["global"]["sample_limit"], config["scrape_configs"][0]), (7, {"job_name": "own"}))
        mounts = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["volumeMounts"]
        paths = ["/etc/prometheus/configmaps/login", "/etc/prometheus/secrets/etcd", secret]
        self.assertEqual([mount["mountPath"] for mount in mounts[3:]], paths)
        run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f-", input=text)

    def test_only_jobs_that_need_it_get_the_proxy_of_nodes(self):
        rule = {"target_label": "__metrics_path__", "replacement": "/api/v1/nodes/${1}/proxy/metrics"}
        config = {"scrape_configs": [{"job_name": "kubelet", "relabel_configs": [rule]}]}
        extra = {"apiGroups": [""], "resources": ["nodes/proxy"], "verbs": ["get"]}
        for values, is_allowed in [
            ({}, False), ({"config": config}, True), ({"config": config, "rbac": {"nodeProxy": False}}, False),
            ({"rbac": {"nodeProxy": True}}, True), ({"rbac": {"extraRules": [extra]}}, True),
        ]:
            text = run("helm", "template", "trial", CHART, "-f-", input=json.dumps(values))
            [role] = [item for item in yaml.safe_load_all(text) if item and item["kind"] == "ClusterRole"]
            self.assertEqual(extra in role["rules"], is_allowed, values)

    def test_wrong_values_are_named(self):
        for wrong in ["replica=3", "antiAffinity=hard", "retention=15 days"]:
            with self.assertRaisesRegex(AssertionError, "(?s)schema.*" + wrong.split("=")[0]):
                run("helm", "template", "trial", CHART, "--set", wrong)

    def test_kustomize(self):
        self.validate(run("kubectl", "kustomize", DEPLOY / "kustomize"))


class Target(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nprobe 1\n")


class Release(unittest.TestCase):
    def setUp(self):
        self.kubelet, self.acknowledged, self.done = Kubelet(plane), [], threading.Event()
        target = http.server.ThreadingHTTPServer((HOST, 9100), Target)
        for work in (target.serve_forever, self.write):
            threading.Thread(target=work, daemon=True).start()
        groups = [{"targets": [f"{HOST}:9100"], "labels": {"n": str(n)}} for n in range(TARGETS)]
        self.values = {
            "minReadySeconds": 0,
            "config": {
                "global": {"scrape_interval": "5s"},
                "scrape_configs": [{"job_name": "probe", "scrape_interval": f"{INTERVAL_MS}ms", "static_configs": groups}],
            },
        }
        self.has_bucket = "KOIOS_TEST_SHARED_BUCKET" in os.environ
        if self.has_bucket:
            self.values |= {
                "objectStore": {"config": {"type": "FILESYSTEM", "config": {"directory": "/bucket"}}},
                "extraVolumes": [{"name": "bucket", "persistentVolumeClaim": {"claimName": "bucket"}}],
                "extraVolumeMounts": [{"name": "bucket", "mountPath": "/bucket"}],
            }

    def write(self):
        while not self.done.wait(0.5):
            now, pods = int(time.time() * 1000), self.kubelet.serving()
            try:
                if pods:
                    push(pods[now % len(pods)].http, SERIES, now)
                    self.acknowledged.append(now)
            except (OSError, AssertionError) as error:
                print("a write was refused:", error)

    def deploy(self, replicas, **changes):
        begun = time.monotonic()
        self.values |= changes | {"replicas": replicas}
        run("helm", "upgrade", "--install", "koios", CHART, "-f-", input=json.dumps(self.values))

        def is_rolled_out():
            item = plane.call("GET", "/apis/apps/v1/namespaces/monitoring/statefulsets/koios")
            counts = {item["status"].get(key) for key in ("replicas", "readyReplicas", "updatedReplicas")}
            return item["status"].get("observedGeneration") == item["metadata"]["generation"] and counts == {replicas}

        until(f"{replicas} current pods", is_rolled_out, seconds=600, pause=0.5)
        print(f"{replicas} pods after {time.monotonic() - begun:.0f} s", flush=True)
        return self.kubelet.serving()[0].http

    def assert_nothing_lost(self, since_ms):
        acknowledged, until_ms = set(self.acknowledged), int(time.time() * 1000)
        self.assertGreater(len(acknowledged), 5)
        for pod in self.kubelet.serving():
            def times(expr):
                return [[round(t * 1000) for t, _ in series["values"]] for series in query(pod.http, expr)]

            pushed = times('{__name__=~"pushed_.*"}[1h]')
            self.assertEqual([acknowledged - set(series) for series in pushed], [set()] * len(SERIES))
            until("newer scrapes", lambda: query(pod.http, f"min(timestamp(probe)) > {until_ms / 1000}"))
            scraped = times('up{job="probe"}[1h]')
            self.assertEqual(len(scraped), TARGETS)
            for series in scraped:
                first = since_ms + (series[0] - since_ms) % INTERVAL_MS
                self.assertEqual([t for t in series if since_ms <= t < until_ms], list(range(first, until_ms, INTERVAL_MS)))

    def stopped_in_order(self, pods, with_copies):
        for pod in pods:
            self.assertEqual((pod.hook.returncode, pod.process.returncode), (0, 0), pod.hook)
            self.assertEqual("the remaining nodes have all data" in pod.process.log.read_text(), with_copies, pod.name)

    def life_of_a_release(self):
        node = self.deploy(3)
        until("all targets", lambda: len(query(node, 'up{job=~"koios|probe"} == 1')) == 3 + TARGETS)
        since_ms, first = int(time.time() * 1000), self.kubelet.serving()
        self.assertEqual(sorted(member["zone"] for member in api(node, "cluster")["nodes"]), ["a", "b", "c"])
        budget = "/apis/policy/v1/namespaces/monitoring/poddisruptionbudgets/koios"
        until("one allowed eviction", lambda: plane.call("GET", budget)["status"]["disruptionsAllowed"] == 1)

        role = {"sourceLabels": ["__meta_kubernetes_endpointslice_address_type"], "targetLabel": "family"}
        spec = {"serviceDiscoveryRole": "EndpointSlice", "scrapeClasses": [{"name": "a", "default": True, "relabelings": [role]}]}
        node = self.deploy(3, operatorObjects={"enabled": True}, serviceMonitor={"enabled": True}, prometheusSpec=spec)
        self.stopped_in_order(first, with_copies=False)
        until("the targets of the ServiceMonitor", lambda: len(query(node, 'up{job="koios-headless",family="IPv4"} == 1')) == 3)
        # The other kinds are not installed, which is no error.
        self.assertNotIn("Prometheus operator", json.dumps(api(node, "cluster")))
        until("the rules of the mixin", lambda: api(node, "rules")["groups"])
        self.assert_nothing_lost(since_ms)

        self.deploy(5)
        self.assert_nothing_lost(since_ms)
        leaving = [pod for pod in self.kubelet.serving() if pod.name >= "koios-2"]
        self.deploy(2)
        self.stopped_in_order(leaving, with_copies=not self.has_bucket)
        self.assert_nothing_lost(since_ms)
        if os.environ.get("KOIOS_TEST_ALL_CASES") == "1":
            # A restart of two pods, a single pod, and pods that come back to the volumes that they left.
            # The restart removes a job, so the last pod that scrapes it waits until its hook gives up.
            for replicas in (2, 1, 3):
                self.deploy(replicas, scrape={"self": False})
                self.assert_nothing_lost(since_ms)
        print(f"{len(self.acknowledged) * len(SERIES)} acknowledged samples and all scrapes are there", flush=True)

        self.done.set()
        run("helm", "uninstall", "koios")
        until("no pod waits for another", lambda: not plane.call("GET", f"{NAMESPACE}/pods")["items"])
        self.assertEqual(len(plane.call("GET", f"{NAMESPACE}/persistentvolumeclaims")["items"]), 5)

    def test_upgrade_and_scaling_lose_nothing(self):
        try:
            self.life_of_a_release()
        except Exception:
            for pod in self.kubelet.pods.values():
                print(f"--- {pod.name} at {pod.ip}", pod.hook, pod.process and pod.process.tail(), sep="\n")
            raise
