"""Stands in for scheduler, kubelet and cluster DNS, which need a container runtime.

Each pod runs in the root of the image and has a network namespace with a new address. Command, variables, volumes,
user, probes and preStop hook come from the pod object.
"""

import base64
import os
import re
import shutil
import signal
import subprocess
import threading
import time

from containers import Image, enter, read_only_root
from control_plane import HOST, PORT
from support import Process, request, run, scratch

NAMESPACE = "/api/v1/namespaces/monitoring"
ZONES = ["a", "b", "c"]


def directory_with(files):
    directory = scratch()
    for name, text in files.items():
        (directory / name).write_text(text)
    return directory


class Kubelet(threading.Thread):
    def __init__(self, plane):
        super().__init__(daemon=True)
        self.plane, self.image, self.pods, self.claims = plane, Image(), {}, {}
        for zone in ZONES:
            labels = {"topology.kubernetes.io/zone": zone}
            plane.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{zone}", "labels": labels}})
        resolver = f"nameserver {HOST}\nsearch monitoring.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n"
        self.names = directory_with({"hosts": "", "resolv.conf": resolver})
        self.dns = Process(
            "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/",
            f"--addn-hosts={self.names}/hosts")
        self.start()

    def run(self):
        while True:
            for item in self.plane.call("GET", f"{NAMESPACE}/pods")["items"]:
                uid = item["metadata"]["uid"]
                if uid not in self.pods:
                    self.pods = self.pods | {uid: Pod(self, item, len(self.pods) + 2)}
                if "deletionTimestamp" in item["metadata"]:
                    self.pods[uid].deleted.set()
            self.publish_names()
            time.sleep(0.5)

    def publish_names(self):
        path = "/apis/discovery.k8s.io/v1/namespaces/monitoring/endpointslices?labelSelector=service.kubernetes.io/headless"
        hosts = "".join(
            f"{endpoint['addresses'][0]} {item['metadata']['labels']['kubernetes.io/service-name']}.monitoring.svc.cluster.local\n"
            for item in self.plane.call("GET", path)["items"]
            for endpoint in item["endpoints"] or []
            if endpoint["conditions"]["ready"])
        if hosts != (self.names / "hosts").read_text():
            (self.names / "hosts").write_text(hosts)
            self.dns.send_signal(signal.SIGHUP)

    def serving(self):
        """The pods to which a Service sends requests."""
        return [pod for pod in self.pods.values() if pod.is_ready and not pod.deleted.is_set()]


class Pod(threading.Thread):
    def __init__(self, kubelet, item, number):
        super().__init__(daemon=True)
        self.kubelet, self.call, self.name = kubelet, kubelet.plane.call, item["metadata"]["name"]
        self.path, self.network, self.ip = f"{NAMESPACE}/pods/{self.name}", f"pod{number}", f"10.98.0.{number}"
        self.http = f"{self.ip}:9090"
        self.deleted, self.is_ready, self.process, self.hook = threading.Event(), False, None, None
        self.start()

    def run(self):
        zone = ZONES[int(self.name.rsplit("-", 1)[1]) % len(ZONES)]
        self.call("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": f"node-{zone}"}})
        self.item = self.call("GET", self.path)
        [self.container] = self.item["spec"]["containers"]
        inside, env = self.prepare(), self.environment()
        args = [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], arg) for arg in self.container["args"]]
        self.process = Process(*inside, *self.kubelet.image.config["Entrypoint"], *args, env=env)
        self.report()
        while not self.deleted.wait(0.5):
            if self.is_ready != (self.probe("readinessProbe") and self.probe("livenessProbe")):
                self.is_ready = not self.is_ready
                self.report()
        hook = self.container["lifecycle"]["preStop"]["exec"]["command"]
        self.hook = subprocess.run(inside + hook, env=env, capture_output=True, text=True)
        self.process.terminate()
        self.process.wait()
        run("ip", "netns", "delete", self.network)
        self.call("DELETE", f"{self.path}?gracePeriodSeconds=0")

    def prepare(self):
        """Creates network and root. Returns the beginning of a command line that runs in them."""
        image, spec = self.kubelet.image, self.item["spec"]
        assert image.tag.endswith("/" + self.container["image"]), image.tag
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", self.network)
        steps = f"link set lo up\nlink set eth0 up\naddr add {self.ip}/24 dev eth0\nroute add default via {HOST}\n"
        run("ip", "-n", self.network, "-batch", "-", input=steps)
        volumes = {volume["name"]: self.volume(volume) for volume in spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]}
        root = read_only_root(image.root, mounts | {"/etc/resolv.conf": self.kubelet.names / "resolv.conf"})
        user = "{runAsUser}:{runAsGroup}".format(**spec["securityContext"])
        return [shutil.which("nsenter"), f"--net=/run/netns/{self.network}", *enter(root, user, image.config["WorkingDir"])]

    def volume(self, volume):
        spec = self.item["spec"]
        if "configMap" in volume:
            return directory_with(self.call("GET", f"{NAMESPACE}/configmaps/{volume['configMap']['name']}")["data"])
        if "secret" in volume:
            data = self.call("GET", f"{NAMESPACE}/secrets/{volume['secret']['secretName']}")["data"]
            return directory_with({key: base64.b64decode(value).decode() for key, value in data.items()})
        if "projected" in volume:
            token = self.call("POST", f"{NAMESPACE}/serviceaccounts/{spec['serviceAccountName']}/token", {"spec": {}})
            authority = self.kubelet.plane.ca.read_text()
            return directory_with({"token": token["status"]["token"], "ca.crt": authority, "namespace": "monitoring"})
        directory = self.kubelet.claims.setdefault(volume["persistentVolumeClaim"]["claimName"], scratch())
        os.chown(directory, 0, spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        return directory

    def environment(self):
        def field(path):
            if label := re.fullmatch(r"metadata.labels\['(.*)'\]", path):
                return self.item["metadata"]["labels"].get(label[1], "")
            section, key = path.split(".")
            return self.item[section][key]

        env = {v["name"]: v.get("value") or field(v["valueFrom"]["fieldRef"]["fieldPath"]) for v in self.container["env"]}
        return self.kubelet.image.env | {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": PORT} | env

    def probe(self, kind):
        get = self.container[kind]["httpGet"]
        [port] = [port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"]]
        try:
            return bool(request(f"http://{self.ip}:{port}{get['path']}"))
        except (OSError, AssertionError):
            return False

    def report(self):
        ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": "Running", "podIP": self.ip, "podIPs": [{"ip": self.ip}], "conditions": [ready]}
        self.call("PATCH", f"{self.path}/status", {"status": status})
