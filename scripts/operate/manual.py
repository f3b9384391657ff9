#!/usr/bin/env python3
"""Runs the commands and programs of the tutorial and of the pages on the command line and the schema registry, in order, with ports of their own.

    RINGBOLT=target/debug/ringbolt scripts/operate/manual.py
"""

import re
import subprocess
import tempfile
from pathlib import Path

import mirrors as m
from nodes import BINARY, ENV, free_port

START = "ringbolt --dev &>broker.log &\nuntil grep -qs ready broker.log; do sleep 0.1; done"


def play(page: str, edits: dict[str, str]) -> str:
    """A block of Python is saved under the name in its first line. Returns the output of all blocks of shell."""
    address, text = f"127.0.0.1:{free_port()}", (m.ROOT / "docs" / page).read_text()
    for old, new in edits.items():
        assert old in text, f"{page} lacks: {old}"
        text = text.replace(old, new, 1)
    text = text.replace("127.0.0.1:9092", address)
    env = ENV | {"PATH": f"{Path(BINARY).parent}:{m.installed('python')}/venv/bin:{ENV['PATH']}", "RINGBOLT_BOOTSTRAP_SERVER": address,
                 "RINGBOLT_LISTENERS": f"PLAINTEXT://{address}", "RINGBOLT_ADMIN_LISTENER": f"127.0.0.1:{free_port()}",
                 "RINGBOLT_SCHEMA_REGISTRY_LISTENER": f"127.0.0.1:{free_port()}"}
    script = "\n".join(["trap 'kill $(jobs -p) || true; wait' EXIT", *re.findall(r"(?s)```sh\n(.*?)```", text)])
    with tempfile.TemporaryDirectory() as home:
        for name, program in re.findall(r"(?s)```python\n# (\S+)\n(.*?)```", text):
            Path(home, name).write_text(program)
        done = subprocess.run(["bash", "-o", "pipefail", "-ec", script], cwd=home, env=env, stdin=subprocess.DEVNULL, capture_output=True,
                              text=True, timeout=400)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


# The suites' Python has the client already.
said = play("tutorial.md", {"python3 -m venv venv && . venv/bin/activate && pip install confluent-kafka": ""})
assert said.count("bills order 0 of bakery") == 2 and "lag 0" in said and "\n9 orders\n" in said, said
m.ok("the tutorial works")
said = play("cli.md", {"```sh\nringbolt topic create": f"```sh\n{START}\nringbolt topic create",
                       "```sh\nringbolt log list": "```sh\nkill %%; wait\nringbolt log list"})
assert "alice" in said and "job 1" in said, said
m.ok("the examples of the command line work")
said = play("schemas.md", {"```sh\necho": f"```sh\n{START}\necho"})
assert '{"id":7}' in said and "Deleted orders-value" in said, said
m.ok("the examples of the schema registry work")
