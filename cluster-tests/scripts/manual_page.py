"""Reads the code blocks of a page of the manual, and compares printed output with real output."""

import re
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]

HEADING_OR_BLOCK = re.compile(r"^#+ (?P<heading>[^\n]+)|^```(?P<language>\w*)\n(?P<body>.*?)^```$", re.M | re.S)
NOT_RUN = re.compile(r"<!-- Not run by the manual's test: (.+)\. -->\s*\Z")
FILE_NAME = re.compile(r"# (\S+)\n")
# What differs from run to run: ids of blocks, times, durations, sizes, and numbers of more than three digits.
VARIABLE = re.compile(
    r"\b[0-9A-Z]{26}\b|\d{4}-\d\d-\d\d[T ][\d:.]+Z?"
    r"|\b(\d+(\.\d+)?(ms|[smhd]))+\b|\b[\d.]+ ?([KMG]iB|B|bytes)\b|\b\d+\.\d+\b|\b\d{4,}\b"
)


@dataclass
class File:
    section: str
    name: str
    text: str


@dataclass
class Command:
    section: str
    text: str
    output: str | None = None


@dataclass
class NotRun:
    section: str
    text: str
    reason: str


Step = File | Command | NotRun


def commands(section: str, block: str, why_not_run: str | None) -> list[Step]:
    """Splits a block at the lines that begin a command. Lines that continue one are indented."""
    texts = [text for text in re.split(r"\n+(?![\s}]|done\b)", block.strip()) if not text.startswith("#")]
    return [NotRun(section, text, why_not_run) if why_not_run else Command(section, text) for text in texts]


def steps(page: str) -> list[Step]:
    text = (REPOSITORY / page).read_text()
    if re.search(r"^ +```", text, re.M):
        raise ValueError(f"{page}: an indented code block would not be run")
    found: list[Step] = []
    section, previous_end = "", 0
    for part in HEADING_OR_BLOCK.finditer(text):
        before = text[previous_end : part.start()].strip()
        previous_end = part.end()
        if part["heading"]:
            section = part["heading"]
        elif part["language"] == "sh":
            mark = NOT_RUN.search(before)
            found += commands(section, part["body"], mark[1] if mark else None)
        elif part["language"] == "yaml":
            if name := FILE_NAME.match(part["body"]):
                found.append(File(section, name[1], part["body"]))
        elif part["language"] != "text":
            raise ValueError(f"{page}, {section}: mark the code block as sh, yaml or text")
        elif not before and found and isinstance(found[-1], Command):
            found[-1].output = part["body"]
    return found


def is_printed_as(printed: str, real: str) -> bool:
    """Whether the output is the printed one, in which `...` stands for any text. Layout and variable parts do not count."""

    def plain(text: str) -> str:
        return "".join(VARIABLE.sub("#", text).split())

    pattern = ".*".join(re.escape(plain(part)) for part in printed.split("..."))
    return re.fullmatch(pattern, plain(real)) is not None
