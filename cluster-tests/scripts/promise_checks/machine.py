"""Gives one node a wrong clock, a directory that hangs or fails, or little memory, through machine.c. Other processes notice nothing."""

import os
import struct
import subprocess
from pathlib import Path

from promise_checks.settings import ARGS

LAYOUT = struct.Struct("qi???1024s")


def build_library() -> None:
    source = Path(__file__).with_suffix(".c")
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", f"{ARGS.out}/machine.so", source, "-ldl"], check=True)


class Machine:
    def __init__(self, stem: str) -> None:
        self.file, self.meminfo = Path(stem + ".machine"), Path(stem + ".meminfo")
        self.file.write_bytes(bytes(LAYOUT.size))

    def launcher(self) -> list[str]:
        """The words before the command of the node."""
        return ["env", f"LD_PRELOAD={ARGS.out}/machine.so", f"MACHINE={self.file}", f"MACHINE_MEMINFO={self.meminfo}"]

    def set(self, clock_offset_s: int = 0, hanging_dir: str = "", reads_hang: bool = False, free_mib: int = 0, error: int = 0) -> None:
        """Replaces all faults. Without arguments the machine is sound. With `error`, the directory fails and does not hang."""
        if free_mib:
            self.meminfo.write_text(f"MemTotal: {32 << 20} kB\nMemAvailable: {free_mib << 10} kB\n")
        prefix = os.fsencode(hanging_dir + "/")
        with self.file.open("r+b") as file:  # The node has mapped the file, so it must never be shorter.
            file.write(LAYOUT.pack(clock_offset_s, error, bool(hanging_dir), reads_hang, bool(free_mib), prefix))
