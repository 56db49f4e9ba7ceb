"""Targets and other servers for the cases: servers.py PORT NAME [ARGUMENTS], where NAME is a key of SERVERS."""

import base64
import ssl
import struct
import sys
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TEXT = "text/plain; version=0.0.4"
JSON = "application/json"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    arguments: list[str] = []

    def log_message(self, format: str, *args: object) -> None:
        pass

    def do_GET(self) -> None:
        self.answer(TEXT, b"temperature 21\n")

    def answer(self, content_type: str | None, body: bytes, status: int = 200) -> None:
        self.send_response(status)
        if content_type:
            self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class File(Handler):
    """Serves the file of the first argument in the text format."""

    def do_GET(self) -> None:
        self.answer(TEXT, Path(self.arguments[0]).read_bytes())


class Empty(Handler):
    """200 without a body. Only /openmetrics has a content type: Go's server names none for an empty answer."""

    def do_GET(self) -> None:
        openmetrics = "application/openmetrics-text; version=1.0.0; charset=utf-8"
        self.answer(openmetrics if self.path == "/openmetrics" else None, b"")


class DottedName(Handler):
    """A metric and a label with dots in their names."""

    def do_GET(self) -> None:
        self.answer("text/plain; version=1.0.0; escaping=allow-utf-8", b'{"queue.size","host.name"="a"} 5\n')


class NameAsAsked(Handler):
    """Writes the name of its metric as `Accept` asks, like the client libraries."""

    def do_GET(self) -> None:
        accept = self.headers.get("Accept", "")
        print("asked for:", accept, file=sys.stderr, flush=True)
        if "escaping=allow-utf-8" in accept:
            self.answer("text/plain; version=1.0.0; escaping=allow-utf-8", b'{"http.requests.total"} 5\n')
        else:
            self.answer("text/plain; version=1.0.0; escaping=underscores", b"http_requests_total 5\n")


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number: int, value: int | float | bytes) -> bytes:
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    if isinstance(value, float):
        return varint(number << 3 | 1) + struct.pack("<d", value)
    return varint(number << 3 | 2) + varint(len(value)) + value


class NativeHistogram(Handler):
    """One native histogram with 5 observations in 2 buckets, as protobuf."""

    def do_GET(self) -> None:
        count_sum_schema_threshold = field(1, 5) + field(2, 7.5) + field(5, 0) + field(6, 1e-9)
        span = field(12, field(1, 0) + field(2, 2))
        # The differences 2 and 1: signed numbers are written doubled.
        buckets = field(13, varint(4) + varint(2))
        metric = field(7, count_sum_schema_threshold + span + buckets)
        family = field(1, b"latency_seconds") + field(3, 4) + field(4, metric)
        delimited = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
        self.answer(delimited, varint(len(family)) + family)


class OneAnswer(Handler):
    """Keeps a connection after its first answer, and closes it without an answer when it is used again."""

    has_answered = False

    def do_GET(self) -> None:
        if self.has_answered:
            self.close_connection = True
        else:
            self.has_answered = True
            self.answer(TEXT, b"requests_total 5\n")


class TargetList(Handler):
    """Lists the loopback port of the first argument when it is asked first, and nothing ever after."""

    has_listed = False

    def do_GET(self) -> None:
        is_first, TargetList.has_listed = not TargetList.has_listed, True
        print("told", "one target" if is_first else "the empty list", file=sys.stderr, flush=True)
        self.answer(JSON, f'[{{"targets": ["127.0.0.1:{self.arguments[0]}"]}}]'.encode() if is_first else b"[]")


class OAuth2(Handler):
    """A target that wants a token, and a server of tokens that knows clients by HTTP Basic only (RFC 6749, 2.3.1)."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers.get("Authorization") == "Basic " + base64.b64encode(b"monitoring:example-secret").decode():
            self.answer(JSON, b'{"access_token": "t1", "token_type": "Bearer", "expires_in": 3600}')
        else:
            self.answer(JSON, b'{"error": "invalid_client"}', 401)

    def do_GET(self) -> None:
        if self.headers.get("Authorization") == "Bearer t1":
            super().do_GET()
        else:
            self.answer("text/plain", b"no token\n", 401)


SERVERS: dict[str, Callable[..., Handler]] = {
    "file": File,
    "empty": Empty,
    "dotted-name": DottedName,
    "name-as-asked": NameAsAsked,
    "native-histogram": NativeHistogram,
    "one-answer": OneAnswer,
    "target-list": TargetList,
    "oauth2": OAuth2,
    # The arguments are the certificate and its key.
    "tls": Handler,
}


def main() -> None:
    port, name, *Handler.arguments = sys.argv[1:]
    server = ThreadingHTTPServer(("127.0.0.1", int(port)), SERVERS[name])
    if name == "tls":
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*Handler.arguments)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
