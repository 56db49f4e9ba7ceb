"""What all threads share: the current fault, and the results of the checks."""

import collections
import threading
import traceback
from collections.abc import Callable
from pathlib import Path

from probes import Problem, now
from promise_checks.settings import ARGS, T0


class State:
    def __init__(self) -> None:
        self.fault = "start"
        self.hit: set[object] = set()  # The nodes that the fault affects.
        self.strict = False  # Whether all other nodes owe complete answers.
        self.sick = False  # Whether the fault is one of sickness.py.
        self.began: float = 0  # From when on all series and targets are there.
        self.unsettled_until = 0  # Until then an earlier fault still counts.
        self.lost = False  # Whether a wiped disk may have had the only copy of something.


state = State()
lock, stopping, readers_stop = threading.RLock(), threading.Event(), threading.Event()
checked, violations, counts = collections.Counter(), collections.defaultdict(list), collections.Counter()


def record(name: str, *words: object) -> None:
    with Path(ARGS.out, name).open("a") as file:
        print(*words, file=file)


def say(text: str) -> None:
    print(f"{(now() - T0) / 1000:6.1f} {text}", flush=True)


def verdict(name: str, problem: Problem) -> None:
    """Counts one check; `problem` is false if it held."""
    with lock:
        checked[name] += 1
        if problem:
            line = f"at {(now() - T0) / 1000:.1f}, {state.fault}: {problem}"
            violations[name].append(line)
            record("violations.txt", name, line)
            if len(violations[name]) <= 2:
                say(f"VIOLATION {name}: {str(problem)[:400]}")


def thread(function: Callable[..., object], *args: object) -> threading.Thread:
    def run() -> None:
        try:
            function(*args)
        except Exception:
            verdict("the checker itself", traceback.format_exc())

    started = threading.Thread(target=run, daemon=True)
    started.start()
    return started
