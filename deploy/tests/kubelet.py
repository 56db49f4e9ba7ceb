"""Stands in for scheduler, kubelet and cluster DNS.

Each pod is a container of runc, in a network namespace with a new address. Command, variables, volumes, user, memory
limit, restart policy, probes and preStop hook come from the pod object. The name of a Service resolves to its pods.
"""

import contextlib
import http.client
import http.server
import os
import re
import secrets
import signal
import ssl
import threading
import time
from pathlib import Path

from containers import Container, Image
from control_plane import HOST, PORT, ControlPlane
from support import Process, directory_with, files_of, request, run, scratch, until

NAMESPACE = "/api/v1/namespaces/monitoring"
ZONES = ["a", "b", "c"]
LOG_PORT = 10250
# Seconds between two updates of the volumes of a pod, and between two starts of its container.
SYNC_INTERVAL = 3


def project(directory: Path, files: dict[str, bytes]) -> None:
    """Replaces the files of a volume at once, by renaming a link to a new directory."""
    if files == {file.name: file.read_bytes() for file in directory.glob("..data/*")}:
        return
    version = directory_with(files).rename(directory / f"..{secrets.token_hex(4)}")
    (directory / "..data_tmp").symlink_to(version.name)
    (directory / "..data_tmp").rename(directory / "..data")
    for name in files.keys() - os.listdir(directory):
        (directory / name).symlink_to(f"..data/{name}")


class Logs(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        pod = self.server.kubelet.pod(self.path.split("/")[3])
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + pod.process.log.read_bytes())


class Kubelet(threading.Thread):
    def __init__(self, plane: ControlPlane) -> None:
        super().__init__(daemon=True)
        self.plane, self.image, self.pods, self.claims, self.closed = plane, Image(), {}, {}, threading.Event()
        status = {"addresses": [{"type": "InternalIP", "address": HOST}], "daemonEndpoints": {"kubeletEndpoint": {"Port": LOG_PORT}}}
        for zone in ZONES:
            labels = {"topology.kubernetes.io/zone": zone}
            plane.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{zone}", "labels": labels}, "status": status})
        resolver = f"nameserver {HOST}\nsearch monitoring.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        self.names = directory_with({"hosts": "", "resolv.conf": resolver})
        self.dns = Process(
            "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/",
            f"--addn-hosts={self.names}/hosts")
        logs, tls = http.server.HTTPServer((HOST, LOG_PORT), Logs), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*plane.certificate)
        logs.socket, logs.kubelet = tls.wrap_socket(logs.socket, server_side=True), self
        threading.Thread(target=logs.serve_forever, daemon=True).start()
        self.start()

    def run(self) -> None:
        while not self.closed.wait(0.5):
            for item in self.plane.call("GET", f"{NAMESPACE}/pods")["items"]:
                uid = item["metadata"]["uid"]
                if uid not in self.pods:
                    self.pods = self.pods | {uid: Pod(self, item, len(self.pods) + 2)}
                if "deletionTimestamp" in item["metadata"]:
                    self.pods[uid].deleted.set()
            self.publish_names()

    def close(self) -> None:
        """Ends all containers, whose control groups would outlast the namespaces of the test."""
        self.closed.set()
        for pod in self.pods.values():
            if pod.process:
                pod.process.stop("KILL")

    def publish_names(self) -> None:
        hosts = "".join(
            f"{endpoint['addresses'][0]} {item['metadata']['labels']['kubernetes.io/service-name']}.monitoring.svc.cluster.local\n"
            for item in self.plane.call("GET", "/apis/discovery.k8s.io/v1/namespaces/monitoring/endpointslices")["items"]
            for endpoint in item["endpoints"] or []
            if endpoint["conditions"]["ready"])
        if hosts != (self.names / "hosts").read_text():
            (self.names / "hosts").write_text(hosts)
            self.dns.send_signal(signal.SIGHUP)

    def pod(self, name: str) -> "Pod":
        """The latest pod of this name."""
        return {pod.name: pod for pod in self.pods.values()}[name]

    def serving(self, release: str = "koios") -> list["Pod"]:
        """The pods to which the Service of a release sends requests."""
        return [pod for pod in self.pods.values() if pod.release == release and pod.is_ready and not pod.deleted.is_set()]


class Pod(threading.Thread):
    def __init__(self, kubelet: Kubelet, item: dict, number: int) -> None:
        super().__init__(daemon=True)
        self.kubelet, self.call, self.name, self.item = kubelet, kubelet.plane.call, item["metadata"]["name"], item
        self.path, self.network, self.ip = f"{NAMESPACE}/pods/{self.name}", f"pod{number}", f"10.98.0.{number}"
        self.http, self.release = f"{self.ip}:9090", item["metadata"]["labels"]["app.kubernetes.io/instance"]
        self.deleted, self.is_ready, self.process, self.hook, self.restarts = threading.Event(), False, None, None, 0
        self.start()

    def run(self) -> None:
        zone = ZONES[int(self.item["metadata"]["labels"].get("apps.kubernetes.io/pod-index", 0)) % len(ZONES)]
        self.call("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": f"node-{zone}"}})
        self.item = self.call("GET", self.path)
        [self.container] = self.item["spec"]["containers"]
        self.volumes = {volume["name"]: self.volume(volume) for volume in self.item["spec"]["volumes"]}
        self.connect()
        self.start_container()
        if self.item["spec"]["restartPolicy"] == "Never":
            self.report("Failed" if self.process.wait() else "Succeeded")
            return
        self.report("Running")
        self.supervise()
        if self.process.poll() is None:
            self.hook = self.process.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        self.process.stop("TERM")
        run("ip", "netns", "delete", self.network)
        self.call("DELETE", f"{self.path}?gracePeriodSeconds=0")

    def supervise(self) -> None:
        synced = time.monotonic()
        while not self.deleted.wait(0.5):
            if self.is_ready != (self.probe("readinessProbe") and self.probe("livenessProbe")):
                self.is_ready = not self.is_ready
                self.report("Running")
            if time.monotonic() < synced + SYNC_INTERVAL or self.kubelet.closed.is_set():
                continue
            synced = time.monotonic()
            # A running container keeps the files of an object that is gone.
            with contextlib.suppress(AssertionError):
                self.update_volumes()
                if self.process.poll() is not None and not self.is_ready:
                    self.start_container()
                    self.restarts += 1

    def connect(self) -> None:
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", self.network)
        steps = f"link set lo up\nlink set eth0 up\naddr add {self.ip}/24 dev eth0\nroute add default via {HOST}\n"
        run("ip", "-n", self.network, "-batch", "-", input=steps)

    def start_container(self) -> None:
        image, context, env = self.kubelet.image, self.item["spec"]["securityContext"], self.environment()
        assert image.tag.endswith("/" + self.container["image"]), image.tag
        until("the volumes", lambda: self.update_volumes() is None)
        args = [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], arg) for arg in self.container["args"]]
        mounts = [(m["mountPath"], self.volumes[m["name"]], "ro" if m.get("readOnly") else "rw") for m in self.container["volumeMounts"]]
        mounts.append(("/etc/resolv.conf", self.kubelet.names / "resolv.conf", "ro"))
        limit = self.container["resources"].get("limits", {}).get("memory")
        memory = limit and int(limit[:-2]) << {"Mi": 20, "Gi": 30}[limit[-2:]]
        user = {"uid": context["runAsUser"], "gid": context["runAsGroup"]}
        self.process = Container(image, args, env, user, self.network, mounts, memory)

    def volume(self, volume: dict) -> Path:
        spec, directory = self.item["spec"], scratch()
        if "projected" in volume:
            token = self.call("POST", f"{NAMESPACE}/serviceaccounts/{spec['serviceAccountName']}/token", {"spec": {}})
            authority = self.kubelet.plane.ca.read_text()
            return directory_with({"token": token["status"]["token"], "ca.crt": authority, "namespace": "monitoring"})
        if "persistentVolumeClaim" in volume:
            directory = self.kubelet.claims.setdefault(volume["persistentVolumeClaim"]["claimName"], directory)
        os.chown(directory, 0, spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        return directory

    def update_volumes(self) -> None:
        for volume in self.item["spec"]["volumes"]:
            if source := volume.get("configMap") or volume.get("secret"):
                path = f"configmaps/{source['name']}" if "configMap" in volume else f"secrets/{source['secretName']}"
                files = files_of(self.call("GET", f"{NAMESPACE}/{path}"))
                project(self.volumes[volume["name"]], {item["path"]: files[item["key"]] for item in source.get("items", [])} or files)

    def environment(self) -> dict[str, str]:
        def field(path: str) -> str:
            if label := re.fullmatch(r"metadata.labels\['(.*)'\]", path):
                return self.item["metadata"]["labels"].get(label[1], "")
            section, key = path.split(".")
            return self.item[section][key]

        env = {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": PORT}
        for source in self.container.get("envFrom", []):
            secret = self.call("GET", f"{NAMESPACE}/secrets/{source['secretRef']['name']}")
            env |= {name: value.decode() for name, value in files_of(secret).items()}
        return env | {v["name"]: v.get("value") or field(v["valueFrom"]["fieldRef"]["fieldPath"]) for v in self.container["env"]}

    def probe(self, kind: str) -> bool:
        get = self.container[kind]["httpGet"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"]]
        try:
            return bool(request(f"http://{self.ip}:{port}{get['path']}"))
        except (OSError, AssertionError, http.client.HTTPException):
            return False

    def report(self, phase: str) -> None:
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": phase, "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": [ready]}
        self.call("PATCH", f"{self.path}/status", {"status": status})
