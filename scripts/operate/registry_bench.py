#!/usr/bin/env python3
"""Compares a small registry with a large one: lookups by id, registrations, the time to open, and memory. It asserts no figure.

    RINGBOLT=target/release/ringbolt scripts/operate/registry_bench.py [--small 100] [--large 100000] [--rounds 10] [--lookups 5000]

The lookups use one kept connection and a bare socket, so that little of their time is the client's. Run it on a quiet machine.
"""

import argparse
import random
import re
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from nodes import Cluster
from registries import Json, record, switch_on
from waiting import until

VERSIONS = 5


def schema(number: int) -> Json:
    """About 500 bytes, of the same length in both registries."""
    fields = ({"name": f"field_{it}", "type": ["null", "string"], "default": None} for it in range(8))
    return record("Event", *fields, doc=f"{number:09}")


class Registry:
    """One broker alone, and what was measured on it."""

    def __init__(self, count: int, stack: ExitStack) -> None:
        self.count, self.cluster = count, Cluster()
        self.node = self.cluster[1]
        self.api = switch_on(self.node)
        stack.enter_context(self.cluster)
        self.api.wait()
        self.ids: list[int] = []
        self.rounds: list[list[float]] = []
        self.figures = {"memory when empty, MiB": self.resident_mib()}

    def resident_mib(self) -> float:
        status = Path(f"/proc/{self.node.process.pid}/status").read_text()
        return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) / 1024

    def fill(self, writers: int) -> None:
        def register(number: int) -> int:
            return int(self.api.register(f"events-{number % max(self.count // VERSIONS, 1)}", schema(number))["id"])

        # The first one creates the topic.
        self.ids = [register(0)]
        begin = time.perf_counter()
        with ThreadPoolExecutor(writers) as pool:
            self.ids += pool.map(register, range(1, self.count))
        self.figures["registrations per second"] = (self.count - 1) / (time.perf_counter() - begin)
        self.figures["memory when filled, MiB"] = self.resident_mib()

    def look_up(self, count: int, rng: random.Random) -> list[float]:
        """Returns the microseconds of each lookup."""
        host, port = self.api.address.split(":")
        times = []
        with socket.create_connection((host, int(port))) as connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for id in rng.choices(self.ids, k=count):
                request = f"GET /schemas/ids/{id} HTTP/1.1\r\nHost: {self.api.address}\r\n\r\n".encode()
                begin = time.perf_counter_ns()
                connection.sendall(request)
                response = connection.recv(1 << 16)
                end = time.perf_counter_ns()
                while not is_whole(response):
                    more = connection.recv(1 << 16)
                    end = time.perf_counter_ns()
                    assert more, response
                    response += more
                assert response.startswith(b"HTTP/1.1 200"), response
                times.append((end - begin) / 1000)
        return times

    def reopen(self) -> None:
        self.node.stop()
        begin = time.perf_counter()
        self.node.start(wait=False)
        until(lambda: self.api.get(f"/schemas/ids/{max(self.ids)}"), "the last schema", 600, pause=0.005, ignored=(AssertionError, OSError))
        self.figures["from a restart to the last id, ms"] = (time.perf_counter() - begin) * 1000
        self.figures["memory after the restart, MiB"] = self.resident_mib()


def is_whole(response: bytes) -> bool:
    head, blank, body = response.partition(b"\r\n\r\n")
    return bool(blank) and len(body) >= int(re.findall(rb"(?i)content-length: *(\d+)", head)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name, default in {"small": 100, "large": 100_000, "rounds": 10, "lookups": 5000, "writers": 8, "seed": 1}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    options = parser.parse_args()
    rng = random.Random(options.seed)
    with ExitStack() as stack:
        both = small, large = Registry(options.small, stack), Registry(options.large, stack)
        for it in both:
            it.fill(options.writers)
        for it in both:
            it.look_up(options.lookups, rng)  # to warm up
        for number in range(options.rounds):
            for it in reversed(both) if number % 2 else both:
                it.rounds.append(it.look_up(options.lookups, rng))
        for it in both:
            cuts = statistics.quantiles([each for times in it.rounds for each in times], n=100)
            it.figures = {"lookup by id, p50, µs": cuts[49], "lookup by id, p99, µs": cuts[98]} | it.figures
            it.reopen()
    print(f"{'schemas':36}{small.count:12}{large.count:12}{'ratio':>8}")
    for name, figure in small.figures.items():
        print(f"{name:36}{figure:12.1f}{large.figures[name]:12.1f}{large.figures[name] / figure:8.2f}")
    ratios = [statistics.median(many) / statistics.median(few) for few, many in zip(small.rounds, large.rounds, strict=True)]
    print(f"In single rounds, the ratio of p50 was {min(ratios):.2f} to {max(ratios):.2f}.")


main()
