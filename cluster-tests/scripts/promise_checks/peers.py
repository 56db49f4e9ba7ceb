"""Scrape targets, an Alertmanager and a receiver of remote write, which remember their requests.

A page depends on the number of its scheduled time, and a little on the node that asks. The owner of a target passes its
response to the second holder, which asks by itself only if the owner does not.
"""

import collections
import datetime
import http.server
import json
import struct

from probes import now
from promise_checks.cluster import disturbed
from promise_checks.encoding import Series, fields, unsnappy
from promise_checks.settings import PODS, SCRAPE, SLOPE, T0, WIDTH

# When each target is due within an interval.
phases: dict[str, int] = {}
# By target and number of the scrape: who asked, and when.
served: dict[tuple[str, int], list[tuple[str, int]]] = collections.defaultdict(list)
# Since when the extra targets are configured, or are not.
extra: list[tuple[float, bool]] = [(0, False)]
# While it has a number, the targets show the condition of the alerts `Wave` with this number.
waves: list[int] = []
# By name and `id`: arrival, end and sender.
alerts: dict[tuple[str, str | None], list[tuple[int, float, str]]] = collections.defaultdict(list)
# The values that remote write has brought, by series and time.
received: dict[tuple[Series, int], list[float]] = collections.defaultdict(list)


def page(target: str, ip: str) -> str:
    if target == "extra":
        return "".join(f'scraped_extra{{i="{i}"}} 1\n' for i in range(10))
    if target not in phases:
        return ""
    k, noise = (now() - T0 - phases[target]) // SCRAPE, int(ip.split(".")[-1]) / 4096
    served[target, k].append((ip, now()))
    lines = [f'scraped_total{{pod="p{i}-{(k + i) // 3 if i < PODS else 0}"}} {1000 * k + i + noise}\n' for i in range(WIDTH)]
    lines += [f'scraped_wave{{wave="{wave}"}} 1\n' for wave in waves]
    # The counter is high, so that a false reset shows.
    lines.append(f"scraped_requests_total {10**6 + k * SLOPE * SCRAPE // 1000}\n")
    return "".join(lines) + f"scraped_tick {k}\n"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def answer(self, body: bytes = b"") -> None:
        self.send_response_only(200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.answer(page(self.path[1:], self.client_address[0]).encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/write":
            for one in (list(fields(value)) for number, value in fields(unsnappy(body)) if number == 1):
                labels = tuple(tuple(text.decode() for _, text in fields(value)) for number, value in one if number == 1)
                for sample in (dict(fields(value)) for number, value in one if number == 2):
                    received[labels, sample[2]].append(struct.unpack("<d", sample.get(1, bytes(8)))[0])
        else:
            for alert in json.loads(body):
                ends = datetime.datetime.strptime(alert["endsAt"][:19] + "+0000", "%Y-%m-%dT%H:%M:%S%z").timestamp() * 1000
                alerts[alert["labels"]["alertname"], alert["labels"].get("id")].append((now(), ends, self.client_address[0]))
        self.answer()

    def log_message(self, *_: object) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def handle_error(self, *_: object) -> None:
        pass


def was_stored(target: str, k: int, before: int) -> bool:
    """Whether a node got this page in good time, and was left alone long enough to store it."""
    due = T0 + phases[target] + k * SCRAPE
    return any(
        at < min(before - 2500, due + 2000) and not any(who == ip and -500 < when - at < 2500 for who, when in disturbed)
        for ip, at in served.get((target, k), [])
    )


def scrapes(target: str, start: int, end: int, began: int) -> tuple[list[int], list[int]]:
    """The numbers of the scrapes in (start, end] that must be stored, and of those that may be."""
    numbers = range((start - T0 - phases[target]) // SCRAPE + 1, (end - T0 - phases[target]) // SCRAPE + 1)
    return [k for k in numbers if was_stored(target, k, began)], [k for k in numbers if served.get((target, k))]
