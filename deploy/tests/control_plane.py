"""A real Kubernetes control plane: etcd, the API server with RBAC, and the controllers that the chart needs."""

import json
import os
import secrets
import ssl

from support import Process, request, run, scratch, until

# The address of the test on the bridge that connects the pods.
HOST = "10.98.0.1"
PORT = "6443"


class ControlPlane:
    def __init__(self):
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "br0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run("ip", "addr", "add", f"{HOST}/24", "dev", "br0")
        home, self.token = scratch(), secrets.token_hex()
        self.ca, self.certificate = home / "ca.crt", (home / "api.crt", home / "api.key")
        new = "openssl req -x509 -newkey rsa:2048 -nodes".split()
        run(*new, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", cwd=home)
        run(*new, "-subj", "/CN=api", "-keyout", "api.key", "-out", "api.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
            "-addext", f"subjectAltName=IP:{HOST}", "-addext", "basicConstraints=CA:FALSE", cwd=home)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(self.ca)
        (home / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        (home / "kubeconfig").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": {"server": f"https://{HOST}:{PORT}", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "monitoring"}}],
            "current-context": "test",
        }))
        os.environ.update(KUBECONFIG=str(home / "kubeconfig"), HOME=str(home))
        self.etcd = Process("etcd", "--data-dir=/run/etcd")
        self.server = Process(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={HOST}",
            "--tls-cert-file=api.crt", "--tls-private-key-file=api.key", "--token-auth-file=tokens",
            "--authorization-mode=RBAC", "--service-cluster-ip-range=10.97.0.0/24", f"--service-account-issuer=https://{HOST}",
            "--service-account-key-file=api.key", "--service-account-signing-key-file=api.key", cwd=home)
        until("the API server", lambda: self.call("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles/view"))
        self.controllers = Process(
            "kube-controller-manager", "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0",
            "--controllers=statefulset,job,serviceaccount,disruption,garbagecollector,endpoint,endpointslice", cwd=home)

    def call(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        return json.loads(request(f"https://{HOST}:{PORT}{path}", body and json.dumps(body).encode(), headers, method, self.tls))
