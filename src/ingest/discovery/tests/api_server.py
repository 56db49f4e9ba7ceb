"""Answers for the APIs of providers on loopback: ports 80, 443 and 2181, and docker.sock. Reads script.json.

A request gets the first route with its `url` whose `needs` all occur in it. So Koios and its peer get an answer only if
both send the same credentials and filters. Signatures of AWS and OVHcloud are checked: the secret of key K is K-secret.
Those of Oracle Cloud are made with api.key, or with the key of the last session.
The number of each route that answers is added to requests.log. fault.json may name one, and what to send instead.
"""

import base64
import hashlib
import http.server
import json
import pathlib
import re
import socket
import socketserver
import ssl
import struct
import subprocess
import sys
import threading
import xmlrpc.client
from urllib.parse import unquote_plus

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding

SCRIPT = json.loads(pathlib.Path("script.json").read_text())
ROUTES = [route for part in SCRIPT for route in part["routes"]]


def with_fault(route):
    """The route as it answers now."""
    if route.get("silence"):
        return route
    number, path = ROUTES.index(route), pathlib.Path("fault.json")
    with open("requests.log", "a") as log:
        print(number, file=log)
    order = json.loads(path.read_text()) if path.exists() else {"route": None}
    if order["route"] not in (number, "all"):
        return route
    return route | order["fault"] if "cut" in order["fault"] else order["fault"]


def content_of(route):
    if "file" in route:
        return pathlib.Path(route["file"]).read_bytes()
    if "xmlrpc" in route:
        return xmlrpc.client.dumps((route["xmlrpc"],), methodresponse=True).encode()
    return route.get("text", json.dumps(route.get("json"))).encode() * route.get("repeat", 1)


class ZooKeeper(socketserver.StreamRequestHandler):
    """Every node has the value of the route zookeeper.test, and no children. A fault replaces the reply with the value."""

    def handle(self):
        def framed(data):
            return struct.pack(">i", len(data)) + data

        while size := self.rfile.read(4):
            request = self.rfile.read(*struct.unpack(">i", size))
            head = request[:4] + bytes(12)
            if struct.unpack(">i", request[4:8]) != (4,):
                self.wfile.write(framed(head + bytes(20)))
                continue
            route = with_fault(next(route for route in ROUTES if route["url"] == "zookeeper.test"))
            reply = framed(head + framed(content_of(route))) if "url" in route else content_of(route)
            if route.get("silence"):
                self.rfile.read()
            elif not route.get("close"):
                self.wfile.write(reply[: len(reply) // 2] if route.get("cut") else reply)
            if route not in ROUTES:
                return


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    # One packet for a response. With two, each would wait for a delayed acknowledgement.
    wbufsize = 1 << 16

    def has_valid_oci_signature(self, body):
        fields = dict(re.findall(r'(\w+)="(.*?)"', self.headers["authorization"]))
        target = f"{self.command.lower()} {self.path}"
        signed = "\n".join(f"{name}: {self.headers.get(name, target)}" for name in fields["headers"].split())
        key = serialization.load_pem_private_key(pathlib.Path("api.key").read_bytes(), None).public_key()
        if body:
            Handler.session_key = serialization.load_der_public_key(base64.b64decode(json.loads(body)["publicKey"]))
        elif fields["keyId"].startswith("ST$"):
            key = Handler.session_key
        try:
            key.verify(base64.b64decode(fields["signature"]), signed.encode(), padding.PKCS1v15(), hashes.SHA256())
        except InvalidSignature:
            return False
        return True

    def has_valid_signature(self, body):
        if self.headers.get("authorization", "").startswith("Signature "):
            return self.has_valid_oci_signature(body)
        headers, url = self.headers, f"https://{self.headers['host']}{self.path}"
        if "x-ovh-signature" in headers:
            key, consumer, time = (headers[f"x-ovh-{name}"] for name in ["application", "consumer", "timestamp"])
            digest = hashlib.sha1(f"{key}-secret+{consumer}+GET+{url}++{time}".encode())
            return headers["x-ovh-signature"] == "$1$" + digest.hexdigest()
        aws = re.match(r"AWS4.*?=(.*?)/\d+/(.*?)/(.*?)/.*Headers=(.*?),.*=(.*)", headers.get("authorization", ""))
        if not aws:
            return True
        key, region, service, names, signature = aws.groups()
        request = AWSRequest(self.command, url, {name: headers[name] for name in names.split(";")}, body)
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials(key, key + "-secret"), service, region)
        return signature == signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)

    def searchable(self, body):
        """The request as text, with lower-case header names, sorted JSON, and the content of JWTs."""
        text = json.dumps(json.loads(body), sort_keys=True) if body.startswith(b"{") else unquote_plus(body.decode())
        claims = [base64.urlsafe_b64decode(part + "==").decode() for part in re.findall(r"\beyJ[\w-]+(?=\.)", text)]
        headers = [f"{name.lower()}: {value}" for name, value in self.headers.items()]
        return " ".join([self.command, unquote_plus(self.path), *headers, text, *claims])

    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        host = self.headers["host"].split(":")[0] if self.client_address else "docker.test"
        url = host + re.sub(r"^/v1\.\d\d", "", self.path.split("?")[0]).rstrip("/")
        request = self.searchable(body)
        matching = (r for r in ROUTES if r["url"] == url and all(need in request for need in r.get("needs", [])))
        route = next(matching, None) if self.has_valid_signature(body) else None
        if route is None:
            print("no route:", request, file=sys.stderr)
            route = {"status": 400}
        elif route.get("once"):
            ROUTES.remove(route)
        else:
            route = with_fault(route)
        if route.get("silence"):
            self.rfile.read()
        if route.get("silence") or route.get("close"):
            self.close_connection = True
            return
        content = content_of(route)
        self.send_response_only(route.get("status", 200))
        kind = "application/json" if "json" in route else "text/xml"
        length = {"Content-Length": len(content)}
        if route.get("cut"):
            # Without a length, only the content shows that something is missing. An error or a number cannot show it.
            is_whole_when_cut = "status" in route or content.isdigit()
            content, length = content[: len(content) // 2], {"Connection": "close", **(length if is_whole_when_cut else {})}
        for name, value in {"Content-Type": kind, **length, **route.get("headers", {})}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_GET = do_HEAD = do_POST = do_PUT = answer


def main():
    names = ",".join({"DNS:" + route["url"].split("/")[0] for route in ROUTES})
    command = "openssl req -x509 -CA ca.pem -CAkey ca.key -newkey rsa:2048 -nodes -subj /CN=api/OU=opc-tenant:t -keyout api.key -out api.pem"
    extensions = f" -addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
    subprocess.run((command + extensions).split(), check=True, capture_output=True)
    key = json.dumps(pathlib.Path("api.key").read_text())
    for part in SCRIPT:
        for name, content in part.get("files", {}).items():
            path = pathlib.Path(name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content if isinstance(content, str) else json.dumps(content).replace('"RSA_KEY"', key))

    socketserver.TCPServer.request_queue_size = 128
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("api.pem", "api.key")
    secure = socketserver.ThreadingTCPServer(("127.0.0.1", 443), Handler)
    secure.socket = tls.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
    secure.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    zookeeper = socketserver.ThreadingTCPServer(("127.0.0.1", 2181), ZooKeeper)
    for server in [secure, zookeeper, socketserver.ThreadingUnixStreamServer("docker.sock", Handler)]:
        threading.Thread(target=server.serve_forever).start()
    socketserver.ThreadingTCPServer(("127.0.0.1", 80), Handler).serve_forever()


main()
