"""The turns of one shape: samples, then faults, then checks."""

import http.server
import math
import random
import shutil
import signal
import threading
import time
import urllib.parse
from collections.abc import Iterator

from answer_checks.checks import Checks
from answer_checks.encoding import packed_series
from answer_checks.lab import Lab, counts
from answer_checks.samples import Series, all_series
from answer_checks.server import Incomplete, NoJudge
from answer_checks.shapes import MINUTE, PODS, TURNS
from answer_checks.target import Target
from probes import now, wait_for
from remote_write import encode_labels


class Run:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.checks = lab, Checks(lab)
        self.turns = lab.args.scraped_turns if "scraped" in lab.traits else TURNS
        self.series: list[Series] = []

    def feed(self, series: list[Series], rng: random.Random) -> None:
        due = [(one, samples) for one in series if (samples := one.take(rng, self.lab.present))]
        entries = [packed_series(one.packed, samples) for one, samples in due]
        if self.lab.prometheus:
            self.lab.prometheus.write(entries)
        if self.lab.args.plant:
            del entries[::500], due[::500]
        if "pair" in self.lab.traits:
            senders = rng.choice([["a", "b"]] * 4 + [["a"], ["b"]])
            entries = [
                packed_series(encode_labels(one.labels | {"sender": sender}), [(t - 7001 * (sender == "b"), v) for t, v in samples])
                for sender in senders
                for one, samples in due
            ]
        for job, site in self.lab.sites.items():
            site.write(
                [
                    packed_series(one.packed.replace(encode_labels({"job": job}), b""), samples)
                    for one, samples in due
                    if one.labels["job"] == job
                ]
            )
        if self.lab.nodes and not self.lab.sites:
            self.lab.any_node().write(entries)
        if "tenant" in self.lab.traits:
            self.lab.any_node().write(
                [packed_series(one.packed, [(samples[-1][0] - 1, 666)]) for one, samples in due[::3]], {"X-Scope-OrgID": "other"}
            )

    def disturb(self, turn: int) -> None:
        if "faults" in self.lab.traits and turn % 15 == 6:
            self.lab.any_node().stop(signal.SIGKILL if turn % 2 else signal.SIGTERM)
        for node in self.lab.nodes:
            if not node.process and turn % 15 == 9:
                node.start()
        if "growing" in self.lab.traits and turn in (20, 45):
            self.lab.add_node()
        if "sites" in self.lab.traits and turn == 0:
            time.sleep(8)  # Sites tell their times every five seconds.
        if "moved-in" in self.lab.traits and turn == 42:
            self.lab.prometheus.stop(signal.SIGTERM)
            shutil.copytree(self.lab.prometheus.path, f"{self.lab.directory}/n0")
            self.lab.prometheus.start()
            for _ in range(3):
                self.lab.add_node()
        if "deletions" in self.lab.traits and turn % 15 == 14:
            self.delete_series(turn)

    def delete_series(self, turn: int) -> None:
        # Prometheus is no judge of a deletion that meets out-of-order samples, or the reset of a native histogram.
        pods = sorted(
            {f"pod-{n}-0" for n in range(PODS) if n % 3 and n % 4 == turn // 15}
            - {one.labels["pod"] for one in self.series if one.late_share}
        )
        end = self.lab.rng.randrange(self.lab.start + 20 * MINUTE, min(self.lab.present, self.lab.end - 40 * MINUTE))
        params = {
            "match[]": f"{{id='', __name__!~'.*_seconds|shifting', pod=~'{'|'.join(pods)}'}}",
            "start": end // 1000 - 1500,
            "end": end // 1000,
        }
        for server in filter(None, (self.lab.any_node(), self.lab.prometheus)):
            is_done = wait_for(
                lambda server=server: server.call("/api/v1/admin/tsdb/delete_series?" + urllib.parse.urlencode(params), b"")[0] == 204, 60
            )
            self.lab.verdict("deletion", not is_done and "is refused", f"{server.name}: {params}")

    def pushed_turns(self) -> Iterator[int]:
        rng = random.Random(self.lab.args.seed)
        self.series = list(all_series(rng, self.lab.start, self.lab.end))
        for turn in range(self.turns):
            self.lab.present = self.lab.start + (turn // 2 + 1) * 10 * MINUTE - (0 if turn % 2 else rng.randrange(90_000))
            self.feed(self.series, rng)
            yield turn

    def scraped_turns(self) -> Iterator[int]:
        http.server.ThreadingHTTPServer.request_queue_size = 128
        with http.server.ThreadingHTTPServer(("127.0.0.1", self.lab.args.port + 1), Target) as targets:
            targets.handle_error, targets.block_on_close, self.lab.start = lambda *_: None, False, now()
            threading.Thread(target=targets.serve_forever, daemon=True).start()
            for turn in range(self.turns):
                time.sleep(max(0, (self.lab.start - now()) / 1000 + 12 + 3 * turn))
                self.lab.present = now() - 8000
                yield turn
            targets.shutdown()

    def run(self) -> None:
        checks = [self.checks.check_random_query] * 10 + [self.checks.check_panel] * 4
        checks += [self.checks.check_list] * self.lab.is_comparable
        for turn in self.scraped_turns() if "scraped" in self.lab.traits else self.pushed_turns():
            self.disturb(turn)
            # Later turns get more.
            due = self.lab.rng.choices(checks, k=math.ceil(self.lab.args.queries * len(checks) / 10 * turn / sum(range(self.turns))))
            due += [self.checks.check_dashboard] * (turn % 2 and "scraped" in self.lab.traits)
            due += [self.checks.check_past] * (turn % 15 == 5 and "scraped" in self.lab.traits)
            due += [self.checks.check_rules] * (turn == TURNS - 1 and self.lab.is_comparable and "tenant" not in self.lab.traits)
            for check in due if self.lab.nodes else []:
                try:
                    check()
                except NoJudge:
                    counts["panics of Prometheus"] += 1
                except Incomplete as warnings:
                    counts["answers that warn of missing data"] += 1
                    if not {"faults", "growing"} & set(self.lab.traits):
                        self.lab.verdict("completeness", warnings, "all nodes are running")
