"""The Helm chart and the plain manifests on a real API server, and the life of a release with real nodes."""

import http.client
import http.server
import json
import os
import threading
import time
import unittest

import yaml

from control_plane import HOST, ControlPlane
from kubelet import NAMESPACE, Kubelet
from support import DEPLOY, KOIOS, Process, api, built, directory_with, files_of, push, query, run, scratch, until

CHART = built("*.tgz")
SERIES = [f"pushed_{n}" for n in range(20)]
TARGETS = 6
# A node leaves out a scrape when it is a whole interval late, and a busy machine stalls nodes for seconds.
INTERVAL_MS = 5000
MEMORY_MIB = 384


def setUpModule():
    global plane
    plane = ControlPlane()
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": "monitoring", "labels": labels}})
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for group, kind in [("monitoring.coreos.com", "ServiceMonitor"), ("gateway.networking.k8s.io", "HTTPRoute")]:
        plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "metadata": {"name": f"{kind.lower()}s.{group}", "annotations": {"api-approved.kubernetes.io": "unapproved"}},
            "spec": {
                "group": group,
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": f"{kind.lower()}s"},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        })
        until("the new kind", lambda: plane.call("GET", f"/apis/{group}/v1"))


def rendered(example: str, *flags: str) -> dict[tuple[str, str], dict]:
    text = run("helm", "template", "koios", CHART, "-f", DEPLOY / f"helm/koios/ci/{example}-values.yaml", *flags)
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}


class Manifests(unittest.TestCase):
    def validate(self, text):
        run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "-f-", input=text)
        objects = {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text) if item}
        [pod] = [item["spec"]["template"]["spec"] for (kind, _), item in objects.items() if kind == "StatefulSet"]
        files = directory_with(files_of(objects["ConfigMap", pod["volumes"][0]["configMap"]["name"]]))
        run(KOIOS, "check", "config", files / "koios.yml")
        usage = run(KOIOS, "--help")
        for arg in pod["containers"][0]["args"]:
            self.assertIn(arg.split("=")[0], usage)

    def test_the_examples_of_values(self):
        files = sorted(DEPLOY.glob("helm/koios/ci/*-values.yaml"))
        self.assertEqual(len(files), 8)
        for values in files:
            with self.subTest(values.name):
                run("helm", "lint", "--strict", CHART, "-f", values)
                self.validate(run("helm", "template", "trial", CHART, "-f", values))

    def test_the_values_of_a_release_that_lacks_the_newer_sections(self) -> None:
        newer = "alertmanagers configCheck grafana ingress httpRoute sites objectStore.googleKey objectStore.envSecret"
        self.assertIn(("Job", "koios-check"), rendered("default", *(f"--set={key}=null" for key in newer.split())))

    def test_an_ingress_and_the_data_source_lead_to_the_service(self) -> None:
        objects = rendered("s3", "--set=service.port=80,grafana.namespace=grafana,prometheusSpec.scrapeInterval=1m30s")
        [path] = objects["Ingress", "koios"]["spec"]["rules"][0]["http"]["paths"]
        self.assertEqual(path["backend"]["service"], {"name": "koios", "port": {"number": 80}})
        [container] = objects["StatefulSet", "koios"]["spec"]["template"]["spec"]["containers"]
        self.assertIn("--web.external-url=https://metrics.example.org", container["args"])
        [file] = objects["ConfigMap", "koios-monitoring-datasource"]["data"].values()
        [source] = yaml.safe_load(file)["datasources"]
        self.assertEqual((source["url"], source["jsonData"]["timeInterval"]), ("http://koios.monitoring.svc:80", "90s"))

    def test_a_route_removes_the_path_of_the_external_url(self) -> None:
        [rule] = rendered("gcs", "--set=externalUrl=https://example.org/metrics/")["HTTPRoute", "koios"]["spec"]["rules"]
        self.assertEqual(rule["matches"][0]["path"]["value"], "/metrics")
        self.assertEqual(rule["filters"][0]["urlRewrite"]["path"]["replacePrefixMatch"], "/")

    def test_values_that_helm_may_have_changed_are_named(self) -> None:
        values = "config: {scrape_configs: [{job_name: a, honor_labels: true, params: {a: [NO, 'NO', 1.10]}, sample_limit: 1}]}"
        notes = run("helm", "install", "--dry-run=client", "trial", CHART, "-f-", input=values)
        self.assertEqual(notes.split("as text:")[1].split(), [f".config.scrape_configs.0.params.a.{n}" for n in (0, 2)])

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
        signed = [{"url": "https://b.test", "sigv4": {}}, {"url": "https://c.test", "sigv4": {"useFIPSSTSEndpoint": True}}]
        spec = {"remoteWrite": [entry, *signed], "secrets": ["login", "etcd"], "sampleLimit": 7, "additionalScrapeConfigs": [{"job_name": "own"}]}
        text = run("helm", "template", "trial", CHART, "-f-", input=json.dumps({"prometheusSpec": spec}))
        objects = {item["kind"]: item for item in yaml.safe_load_all(text) if item}
        config, secret = yaml.safe_load(objects["ConfigMap"]["data"]["koios.yml"]), "/etc/prometheus/secrets/login"
        self.assertEqual(config["remote_write"], [{
            "url": "https://a.test/write", "protobuf_message": "io.prometheus.write.v2.Request", "enable_http2": False,
            "headers": {"X-Scope-OrgID": "a"}, "basic_auth": {"username_file": f"{secret}/u", "password_file": f"{secret}/p"},
            "tls_config": {"ca_file": "/etc/prometheus/configmaps/login/ca", "cert_file": f"{secret}/crt", "key_file": f"{secret}/key"},
            "queue_config": {"capacity": 5000000, "retry_on_http_429": True},
            "write_relabel_configs": [{"action": "replace", "source_labels": ["a"], "target_label": "b", "replacement": ""}],
        }, signed[0], {"url": "https://c.test", "sigv4": {"use_fips_sts_endpoint": True}}])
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
            ({"config": json.dumps(config)}, True), ({"rbac": {"nodeProxy": True}}, True), ({"rbac": {"extraRules": [extra]}}, True),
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

    def test_openshift_chooses_the_user(self) -> None:
        objects = rendered("default", "--api-versions=security.openshift.io/v1")
        for name in [("StatefulSet", "koios"), ("Job", "koios-check")]:
            context = objects[name]["spec"]["template"]["spec"]["securityContext"]
            self.assertEqual(sorted(context), ["fsGroupChangePolicy", "runAsNonRoot", "seccompProfile"])


class Claimant(http.server.BaseHTTPRequestHandler):
    """A target that claims another namespace, and notes the tokens that it gets."""

    tokens: set[str | None] = set()

    def do_GET(self):
        self.tokens.add(self.headers["Authorization"])
        self.wfile.write(b'HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\norders{namespace="billing"} 1\n')


class Teams(unittest.TestCase):
    def add_team(self, name: str, labels: dict[str, str], endpoints: dict[str, dict]) -> None:
        plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        metadata, ports = {"name": "web", "labels": {"app": "web"}}, [{"name": "web", "port": 9101}]
        plane.call("POST", f"/api/v1/namespaces/{name}/services", {"metadata": metadata, "spec": {"ports": ports}})
        subsets = [{"addresses": [{"ip": HOST}], "ports": ports}]
        plane.call("POST", f"/api/v1/namespaces/{name}/endpoints", {"metadata": metadata, "subsets": subsets})
        for monitor, endpoint in endpoints.items():
            plane.call("POST", f"/apis/monitoring.coreos.com/v1/namespaces/{name}/servicemonitors", {
                "apiVersion": "monitoring.coreos.com/v1", "kind": "ServiceMonitor", "metadata": {"name": monitor},
                "spec": {"selector": {"matchLabels": {"app": "web"}}, "endpoints": [{"port": "web", "interval": "1s"} | endpoint]},
            })

    def test_a_team_can_neither_claim_a_namespace_nor_read_a_file(self) -> None:
        target = http.server.ThreadingHTTPServer((HOST, 9101), Claimant)
        threading.Thread(target=target.serve_forever, daemon=True).start()
        self.addCleanup(target.shutdown)
        values = {"operatorObjects": {"enabled": True}, "prometheusSpec": {
            "enforcedNamespaceLabel": "namespace", "enforcedSampleLimit": 1000000,
            "arbitraryFSAccessThroughSMs": {"allowedNamespaces": ["kube-system"]},
            "serviceMonitorNamespaceSelector": {"matchLabels": {"monitored": "yes"}},
        }}
        text = run("helm", "template", "trial", CHART, "-f-", input=json.dumps(values))
        [spec] = [files_of(item)["prometheus-spec"] for item in yaml.safe_load_all(text) if item and item["kind"] == "ConfigMap"]
        home = directory_with({"spec": spec, "token": "hunter2", "koios.yml": "{}"})
        claim = [{"targetLabel": "namespace", "replacement": "billing"}]
        self.add_team("shop", {"monitored": "yes"}, {
            "claims": {"honorLabels": True, "relabelings": claim, "metricRelabelings": claim},
            "reads": {"bearerTokenFile": str(home / "token")},
        })
        self.add_team("lab", {}, {"plain": {}})
        node, flag = "127.0.0.1:9090", "--kubernetes.operator-objects"

        def namespaces(metric: str) -> list[str]:
            return sorted(series["metric"]["namespace"] for series in query(node, metric))

        with Process(KOIOS, "--config.file=koios.yml", f"--web.listen-address={node}", flag, f"{flag}.prometheus-spec=spec",
                     f"--kubernetes.kubeconfig={os.environ['KUBECONFIG']}", cwd=home) as process:
            until("the refusal", lambda: "`bearerTokenFile` uses a file of the node" in process.log.read_text())
            self.assertEqual((until("a scrape", lambda: namespaces("orders")), namespaces("up")), (["shop"], ["shop"]))
            plane.call("PATCH", "/api/v1/namespaces/lab", {"metadata": {"labels": {"monitored": "yes"}}})
            until("the other team", lambda: namespaces("orders") == ["lab", "shop"])
        self.assertEqual(Claimant.tokens, {None})


class Target(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/plain\r\n\r\nprobe 1\n")


def configuration(labels_by_job: dict[str, dict[str, str]]) -> str:
    jobs = []
    for name, labels in labels_by_job.items():
        groups = [{"targets": [f"{HOST}:9100"], "labels": labels | {"n": str(n)}} for n in range(TARGETS)]
        jobs.append({"job_name": name, "scrape_interval": f"{INTERVAL_MS}ms", "static_configs": groups})
    head = "global: {scrape_interval: 5s, external_labels: {country: NO}}\nrule_files: [/team/*.yml]\n"
    return head + yaml.safe_dump({"scrape_configs": jobs})


class Release(unittest.TestCase):
    def setUp(self):
        self.kubelet, self.acknowledged, self.done = Kubelet(plane), [], threading.Event()
        self.addCleanup(self.kubelet.close)
        target = http.server.ThreadingHTTPServer((HOST, 9100), Target)
        for work in (target.serve_forever, self.write):
            threading.Thread(target=work, daemon=True).start()
        self.values = {
            "minReadySeconds": 0,
            "config": configuration({"probe": {}, "retired": {}}),
            "resources": {kind: {"memory": f"{MEMORY_MIB}Mi"} for kind in ("requests", "limits")},
            "sites": {"tlsSecret": "sites", "serve": True},
            "extraArgs": ["--config.auto-reload", "--config.auto-reload-interval=1s"],
            "extraVolumes": [{"name": "team", "configMap": {"name": "team"}}],
            "extraVolumeMounts": [{"name": "team", "mountPath": "/team"}],
        }
        plane.call("POST", f"{NAMESPACE}/configmaps", {"metadata": {"name": "team"}, "data": {"a.yml": "groups: []"}})
        home = scratch()
        run(KOIOS, "certs", "init", cwd=home)
        for name in ("sites", "global"):
            run(KOIOS, "certs", "issue", name, f"--host={name}.test", cwd=home)
            run("kubectl", "create", "secret", "generic", name, f"--from-file=koios-ca/nodes/{name}", cwd=home)
        self.has_bucket = "KOIOS_TEST_SHARED_BUCKET" in os.environ
        if self.has_bucket:
            self.values["objectStore"] = {"config": {"type": "FILESYSTEM", "config": {"directory": "/bucket"}}}
            self.values["extraVolumes"].append({"name": "bucket", "persistentVolumeClaim": {"claimName": "bucket"}})
            self.values["extraVolumeMounts"].append({"name": "bucket", "mountPath": "/bucket"})

    def write(self):
        while not self.done.wait(0.5):
            now, pods = int(time.time() * 1000), self.kubelet.serving()
            try:
                if pods:
                    push(pods[now % len(pods)].http, SERIES, now)
                    self.acknowledged.append(now)
            except (OSError, AssertionError, http.client.HTTPException) as error:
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
            until("newer scrapes", lambda: query(pod.http, f"min(timestamp(probe{{team='a'}})) > {until_ms / 1000}"))
            scraped = times('up{job="probe",team="a"}[1h]')
            self.assertEqual(len(scraped), TARGETS)
            for series in scraped:
                first = since_ms + (series[0] - since_ms) % INTERVAL_MS
                self.assertEqual([t for t in series if since_ms <= t < until_ms], list(range(first, until_ms, INTERVAL_MS)))

    def stopped_in_order(self, pods, with_copies):
        for pod in pods:
            self.assertEqual((pod.hook.returncode, pod.process.returncode), (0, 0), pod.hook)
            self.assertEqual("the remaining nodes have all data" in pod.process.log.read_text(), with_copies, pod.name)

    def objects(self, kinds: str) -> set[str]:
        return set(run("kubectl", "get", kinds, "-oname", "-lapp.kubernetes.io/instance=koios").split())

    def a_wrong_configuration_reaches_no_running_pod(self) -> None:
        wrong = json.dumps(self.values | {"config": {"global": {"scrape_intervall": "5s"}}})
        path = "/apis/apps/v1/namespaces/monitoring/statefulsets/koios"
        before = plane.call("GET", path)["spec"], self.objects("configmaps,secrets")
        with self.assertRaisesRegex(AssertionError, "did you mean `scrape_interval`"):
            run("helm", "upgrade", "koios", CHART, "-f-", input=wrong)
        self.assertEqual((plane.call("GET", path)["spec"], self.objects("configmaps,secrets")), before)

        # Without the check the rollout stops at its first pod, and the others can still restart.
        run("helm", "upgrade", "--no-hooks", "koios", CHART, "-f-", input=wrong)
        until("a pod that cannot start", lambda: self.kubelet.pod("koios-2").restarts, seconds=600)
        pod = self.kubelet.pod("koios-0")
        pod.process.stop("KILL")
        until("the restarted container", lambda: pod.restarts == 1 and pod.is_ready)
        self.assertIn("job_name: probe", api(pod.http, "status/config")["yaml"])
        self.deploy(3)

    def nodes_follow_a_config_map(self) -> None:
        rules = "groups: [{name: team, interval: 2s, rules: [{record: of_team, expr: '1'}]}]"
        plane.call("PATCH", f"{NAMESPACE}/configmaps/team", {"data": {"a.yml": rules}})
        until("the result of the new rule", lambda: query(self.kubelet.serving()[0].http, "of_team"))

    def a_node_keeps_within_its_memory_limit(self) -> None:
        pod = self.kubelet.pod("koios-1")
        [available] = until("the metric", lambda: query(pod.http, "max(koios_request_memory_available_bytes)"))
        self.assertLess(float(available["value"][1]), MEMORY_MIB << 20)
        # Ten labels of 60 kB for each of thousands of series.
        expr = 'label_join({job="koios"}, "a", "' + "x" * 1000 + '"' + ', "job"' * 60 + ")"
        for label in "bcdefghij":
            expr = f'label_join({expr}, "{label}", "", "a")'
        with self.assertRaisesRegex(AssertionError, "memory"):
            query(pod.http, expr)
        self.assertEqual((pod.restarts, pod.process.poll()), (0, None))

    def another_site_queries_with_mutual_tls(self) -> None:
        run("kubectl", "create", "secret", "generic", "bucket", "--from-literal=PLACE=/var/lib/koios/shared")
        values = {
            "replicas": 1, "scrape": {"self": False, "annotatedPods": False}, "mixin": {"rules": False}, "persistence": {"enabled": False},
            "sites": {"tlsSecret": "global", "endpoints": [{"address": "koios-sites:10901", "serverName": "sites.test"}]},
            "objectStore": {"config": "{type: FILESYSTEM, config: {directory: $(PLACE)}}", "envSecret": "bucket"},
            "alertmanagers": [f"http://{HOST}:9093"],
        }
        run("helm", "install", "global", CHART, "-f-", input=json.dumps(values))
        [pod] = until("the pod of the other site", lambda: self.kubelet.serving("global"))
        until("the series of the first site", lambda: len(query(pod.http, 'probe{country="NO",job="probe"}')) == TARGETS)
        until("the Alertmanager", lambda: api(pod.http, "alertmanagers")["activeAlertmanagers"])
        run("helm", "uninstall", "global")

    def a_new_label_and_a_removed_job_count_once(self) -> None:
        pods = self.kubelet.serving()
        until("both jobs", lambda: len(query(pods[0].http, "probe")) == 2 * TARGETS)
        since = time.time()
        node = self.deploy(3, config=configuration({"probe": {"team": "a"}}))
        self.assertEqual({(pod.hook.returncode, pod.process.returncode) for pod in pods}, {(0, 0)})
        until("the new label", lambda: len(query(node, 'probe{team="a"}')) == TARGETS)
        until("the end of the job", lambda: all(t["scrapePool"] != "retired" for t in api(node, "targets")["activeTargets"]))
        seconds = int(time.time() - since)
        [sums] = query(node, f'sum(probe{{job="probe"}})[{seconds}s:250ms]')
        too_large = [(at, value) for at, value in sums["values"] if int(value) > TARGETS]
        self.assertFalse(too_large, query(node, f'probe{{job="probe"}}[{seconds}s]'))

    def life_of_a_release(self):
        self.deploy(3)
        self.a_wrong_configuration_reaches_no_running_pod()
        self.nodes_follow_a_config_map()
        self.a_node_keeps_within_its_memory_limit()
        self.another_site_queries_with_mutual_tls()
        self.a_new_label_and_a_removed_job_count_once()
        node = self.kubelet.serving()[0].http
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
            for replicas in (2, 1, 3):
                self.deploy(replicas, scrape={"self": False})
                self.assert_nothing_lost(since_ms)
        print(f"{len(self.acknowledged) * len(SERIES)} acknowledged samples and all scrapes are there", flush=True)

        self.done.set()
        last = self.kubelet.serving()
        self.assertEqual(len(self.objects("configmaps")), 1, "files that no pod has are removed")
        run("helm", "uninstall", "koios")
        until("no pod waits for another", lambda: not plane.call("GET", f"{NAMESPACE}/pods")["items"])
        self.assertEqual(len(plane.call("GET", f"{NAMESPACE}/persistentvolumeclaims")["items"]), 5)
        self.assertEqual({(pod.hook.returncode, pod.hook.stderr, pod.process.returncode) for pod in last}, {(0, "", 0)})
        self.assertEqual(self.objects("configmaps,secrets,jobs"), set())

    def test_upgrade_and_scaling_lose_nothing(self):
        try:
            self.life_of_a_release()
        except Exception:
            for pod in self.kubelet.pods.values():
                print(f"--- {pod.name} at {pod.ip}", pod.hook, pod.process and pod.process.tail(), sep="\n")
            raise
