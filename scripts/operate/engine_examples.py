#!/usr/bin/env python3
"""Runs the examples of the library's engine, and reads their directory with `ringbolt log`.

    RINGBOLT=target/debug/ringbolt scripts/operate/engine_examples.py target/debug/examples
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from nodes import run


def main(examples: Path, data: Path) -> None:
    def example(name: str) -> str:
        return subprocess.run([examples / name, data], capture_output=True, text=True, check=True, timeout=120).stdout

    assert [example("tokio") for _ in range(2)] == ["100 payments, 5050 in total\n", "200 payments, 10100 in total\n"]
    assert [example("threads") for _ in range(2)] == ["the counter is 100\n", "the counter is 200\n"]
    print("ok   each run of an example adds to the last one")

    assert run("log", "verify", data).startswith("Verified 2 logs, ")
    listed = json.loads(run("log", "list", data, "--format", "json"))
    assert listed["shutdown"] == "clean" and [it["topic"] for it in listed["replicas"]] == ["counter", "payments"], listed
    for selection in [data, "--topic", "counter"], [data / "counter"]:
        dumped = run("log", "dump", *selection, "--records", "--format", "json").splitlines()
        assert [json.loads(line)["records"][0]["value"] for line in dumped] == [str(count) for count in range(1, 201)]
    print("ok   `ringbolt log` lists, verifies and dumps the logs")

    with subprocess.Popen([examples / "ledger", data, "1"], stdout=subprocess.PIPE) as ledger:
        assert ledger.stdout and ledger.stdout.readline()
        assert json.loads(run("log", "list", data, "--topic", "counter", "--format", "json"))["shutdown"] == "running"
        second = subprocess.run([examples / "threads", data], capture_output=True, text=True, check=False, timeout=120)
        assert second.returncode == 1 and f"{data}: process {ledger.pid} has this directory open" in second.stderr, second
        ledger.kill()
    assert json.loads(run("log", "list", data, "--format", "json"))["shutdown"] == "unclean"
    assert example("threads") == "the counter is 300\n"
    print("ok   a second process is refused, until the first one is killed")

    segment = data / "payments" / "00000000000000000000.log"
    segment.write_bytes(segment.read_bytes().replace(b"paid", b"pain", 1))
    assert f"payments: offsets 0 to 0 are damaged or lost\n  {segment}" in run("log", "verify", data, "--topic", "payments", code=1)
    segment.unlink()
    assert "all segments are missing" in run("log", "verify", data, "--topic", "payments", code=1)
    print("ok   damage is named")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="ringbolt-engine.") as directory:
        main(Path(sys.argv[1]), Path(directory).resolve() / "data")
