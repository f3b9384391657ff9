"""Kafka's own tools and message schemas, for the suites of this directory."""

import subprocess
import sys
from typing import Any

import mirrors as m

sys.path.append(str(m.ROOT / "scripts/clients"))

import messages
import wire

HOME = m.installed("java")
JAVA = ["java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        "-cp", f"{HOME}/classes:{HOME}/lib/*"]
messages.load(next(HOME.glob("lib/kafka-clients-*.jar")))


def tool(name: str, *arguments: object) -> str:
    """Runs a class of org.apache.kafka.tools, and returns both its outputs."""
    command = [*JAVA, f"org.apache.kafka.tools.{name}", *map(str, arguments)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=180).stdout


class Plain(messages.Connection):
    def __init__(self, address: str) -> None:
        wire.Broker.__init__(self, address)


def call(address: str, api: str, version: int, **body: object) -> Any:
    """Sends one request over a plain connection."""
    connection = Plain(address)
    with connection.socket:
        return connection.call(api, version, **body)


def has(text: str, *parts: str) -> None:
    assert all(part in text for part in parts), f"{parts} is not all in:\n{text}"
