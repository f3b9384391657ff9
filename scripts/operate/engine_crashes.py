#!/usr/bin/env python3
"""Kills a program that appends through the library's engine, or cuts its power, again and again. Each promised record stays.

    engine_crashes.py EXAMPLES kill ROUNDS
    unshare --mount engine_crashes.py EXAMPLES ext4|xfs ROUNDS      as root

EXAMPLES is the directory with ringbolt/examples/ledger.rs, which checks each record whenever it starts.
"""

import random
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from layered_disk import Disk

LOGS = 12


def promised_ends(lines: list[str], promises: set[str]) -> dict[str, int]:
    """The offset up to which each log must have its records, after these lines of the program."""
    ends: dict[str, int] = {}
    for word, log, end in (line.split() for line in lines):
        if word == "cutting":
            ends[log] = min(ends[log], int(end))
        elif word in promises:
            ends[log] = int(end)
    return ends


def main(examples: Path, fault: str, rounds: int, home: Path) -> None:
    disk = None if fault == "kill" else Disk(home, fault)
    data = (disk.mounted if disk else home) / "data"
    promises = {"has", "synced"} if disk else {"has", "synced", "written"}
    dice, appends = random.Random(rounds), 0
    promised: dict[str, int] = {}
    for crash in range(rounds + 1):
        command = [str(examples / "ledger"), str(data), str(dice.randint(1, 3))]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout
            lines = [program.stdout.readline() for _ in range(LOGS)]
            assert all(line.startswith("has ") for line in lines), f"after crash {crash}: {lines}"
            found = promised_ends(lines, promises)
            assert all(found[log] >= end for log, end in promised.items()), f"crash {crash} has left {found} of {promised}"
            lines.append(program.stdout.readline())
            reader = threading.Thread(target=lines.extend, args=[program.stdout])
            reader.start()
            time.sleep(dice.random() * dice.choice([0.1, 0.5, 1.5]))
            assert program.poll() is None, f"the program has ended after crash {crash}"
            if disk:
                disk.cut()
            program.kill()
            reader.join()
        promised, appends = promised_ends(lines, promises), appends + sum(line.split()[0] in promises for line in lines[LOGS:])
        if disk:
            disk.remount()
    if disk:
        disk.unmount()
    assert appends > rounds
    print(f"ok   {rounds} crashes ({fault}) lost none of {appends} promised appends")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="ringbolt-engine.") as directory:
        main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), Path(directory))
