"""The pages that the scraped shapes read."""

import http.server
import random

from probes import now


class Target(http.server.BaseHTTPRequestHandler):
    """Four pods.

    Each request sees other values, and on some targets requests fail, so copies are equal only if they come from one response.
    The owner of a target passes its response to the second holder, which asks by itself only if the owner does not.
    """

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        target, t, lines = int(self.path[1:]), now(), ["# TYPE request_seconds histogram"]
        pods = {
            n: f'namespace="ns{n % 5}",pod="pod-{n}-{0 if n % 7 else (t + 777 * n) // 23_000 % 99}"'
            for n in range(4 * target, 4 * target + 4)
        }
        ages = {n: (t + 7919 * n) % 200_000 + random.randrange(500) for n in pods}
        for n, pod in pods.items():
            lines += [f'request_seconds_bucket{{{pod},le="{le}"}} {ages[n] * (i + 1)}' for i, le in enumerate(["0.1", "1.0", "+Inf"])]
            lines += [f"request_seconds_count{{{pod}}} {ages[n] * 3}", f"request_seconds_sum{{{pod}}} {ages[n] / 7}"]
        for n, pod in pods.items():
            own_time = (t - random.randrange(300)) // (2311 + n) * (2311 + n)
            lines += [f'pod_info{{{pod},node="node{n % 7}"}} 1']
            for i, (code, container) in enumerate([("200", "app"), ("404", "proxy"), ("500", "")]):
                lines += [f'http_requests_total{{{pod},code="{code}",method="{m}"}} {ages[n] * (i + 1)}' for m in ["get", "put"]]
                lines += [f'container_cpu_seconds_total{{{pod},container="{container}"}} {own_time % 300_000 / (i + 7)} {own_time}']
                lines += [f'container_memory_bytes{{{pod},container="{container}"}} {random.randrange(2**30)}']
                lines += [f'odd_value{{{pod},method="{m}{code}"}} {random.gauss(0, 50)}' for m in "ab" if n % 9 or random.random() < 0.8]
        body = "\n".join(lines).encode() + b"\n"
        status = 500 if random.random() < [0, 0, 0, 0.01, 0.05, 0.3][target % 6] else 200
        self.wfile.write(
            b"HTTP/1.1 %d -\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: %d\r\n\r\n" % (status, len(body)) + body
        )
