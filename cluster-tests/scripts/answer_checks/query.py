"""A query with its times, and the simpler queries to which a failing one is shrunk."""

import collections
import re
from collections.abc import Iterator

from answer_checks.shapes import MINUTE
from probes import Json

SUBQUERY = re.compile(r"\((.*)\)\[(\w+):(\w*)\](?: @ (\S+))?(?: offset (\S+))?")


def duration(text: str) -> int:
    number = text.rstrip("ms")
    return int(number) * {"ms": 1, "s": 1000, "m": MINUTE}[text[len(number) :]]


class Query(collections.namedtuple("Query", "text start end step lookback dedup", defaults=[5 * MINUTE, True])):
    """An instant query has the step 0."""

    def request(self) -> tuple[str, Json]:
        times = {"start": self.start / 1000, "end": self.end / 1000, "step": f"{self.step}ms"} if self.step else {"time": self.end / 1000}
        options = {"lookback_delta": f"{self.lookback}ms"} | ({} if self.dedup else {"dedup": "false"})
        return "query_range" if self.step else "query", {"query": self.text, **times, **options}

    def spans(self) -> Iterator[tuple[int, int]]:
        """Where the arguments and operands of the outermost operator are."""
        depth = first = 0
        for match in re.finditer(r"'[^']*'|\{[^}]*\}|\b(?:by|without|on|ignoring|group_\w+|fill\w*) \([^)]*\)|\(\)|[(,)]", self.text):
            if depth == 1 and match[0] in ",)":
                yield first, match.start()
            depth += (match[0] == "(") - (match[0] == ")")
            if depth == 1 and match[0] in "(,":
                first = match.end()

    def operands(self) -> Iterator["Query"]:
        """Each as a query for the times at which it is evaluated."""
        for text in (self.text[a:b].strip() for a, b in self.spans()) if not SUBQUERY.fullmatch(self.text) else [self.text]:
            text = text.replace("@ start()", f"@ {self.start / 1000}").replace("@ end()", f"@ {self.end / 1000}")
            if match := SUBQUERY.fullmatch(text):
                step, offset = duration(match[3] or "1m"), duration(match[5] or "0s")
                start, end = [round(float(match[4]) * 1000)] * 2 if match[4] else (self.start, self.end)
                yield Query(
                    match[1], (start - offset - duration(match[2])) // step * step + step, end - offset, step, self.lookback, self.dedup
                )
            elif not re.search(r"^'|\] (smoothed|anchored)$", text):
                yield self._replace(text=text)

    def simpler(self) -> Iterator["Query"]:
        yield from self.operands()
        if self.step:
            middle = self.start + (self.end - self.start) // self.step // 2 * self.step
            halves = [self._replace(end=middle), self._replace(start=middle + self.step)]
            yield from halves if self.start + self.step <= self.end else [self._replace(step=0, end=self.start)]
        for a, b in self.spans():
            inner = self._replace(text=self.text[a:b])
            yield from (self._replace(text=self.text[:a] + inner.text[c:d] + self.text[b:]) for c, d in inner.spans())
        for match in re.finditer(r" offset -?\w+| @ [\w.]+(\(\))?|(?<=\w)\{[^}]*\}|\b(by|without|fill\w*) \([^)]*\)", self.text):
            yield self._replace(text=self.text[: match.start()] + self.text[match.end() :])
