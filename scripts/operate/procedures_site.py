"""Machines on loopback, on which the blocks of a section of the manual are played.

In a block of `console`, a line such as `node[1-3]# COMMAND` runs on those machines at once. It must end with 0, and print the lines
below it. In those, `…` stands for any text, and alone for any lines. A command whose comment begins with "repeat" is repeated
until it does so. A block that begins with `# Write PATH on HOSTS` or `# Append to PATH on HOSTS` goes into that file.

A machine is a directory. Paths of the manual lead into it, 10.0.x.y becomes 127.10.x.y, and each port a free one. Outputs are
translated back. `systemctl` and `scp` are imitated, and /mnt is shared.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from nodes import BINARY, ENV, free_port, until

ROOT = Path(__file__).resolve().parents[2]
SETTINGS = "/etc/ringbolt/ringbolt.properties"
TOP_DIRECTORIES = "(?:etc|var|mnt)/"
# Variables, functions and the umask last from one command to the next. The command line's default broker is the machine's own.
# The disk of the machine that runs the test may be too full for a move.
SHELL = """[ ! -e .session ] || . ./.session
trap '(export -p; umask -p; declare -f) >.session' EXIT
set -a
ringbolt() {
    if [[ $* =~ ^(cluster (balance|drain|move)|topic alter .*--replication-factor) ]]; then set -- "$@" --fill-max 100; fi
    if [[ $RINGBOLT_COMMAND_CONFIG || $* = *--command-config* ]]; then command ringbolt "$@"
    else RINGBOLT_BOOTSTRAP_SERVER=$default command ringbolt "$@"; fi
}
scp() { local to=${!#}; cp "${@:1:$#-1}" "../${to%:}/"; }
"""
# The disk of the machine that runs the test may be nearly full.
NEARLY_FULL = re.compile(r"(?m)^(warning .* is \d+% full .*|See `ringbolt help incidents disk-full`\.)\n")


@dataclass
class Command:
    hosts: str
    text: str
    output: str


@dataclass
class File:
    hosts: str
    path: str
    text: str
    appends: bool


def steps(page: str, title: str, edits: dict[str, str]) -> Iterator[Command | File]:
    """The steps of a section with its subsections. Every block must be one."""
    section = (ROOT / "docs" / page).read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    for old, new in edits.items():
        assert old in section, f"{title} lacks: {old}"
        section = section.replace(old, new)
    blocks = re.findall(r"(?ms)^```(\w*)\n(.*?)^```", section)
    assert blocks, f"{title} has no commands"
    for language, block in blocks:
        if file := re.match(r"# (Write|Append to) (\S+) on (\S+)\n", block):
            yield File(file[3], file[2], block[file.end():], appends=file[1] != "Write")
            continue
        head, *parts = re.split(r"(?m)^([a-z][\w\[\],-]*)# ((?:.*\\\n)*.*)\n", block)
        assert language == "console" and not head, f"{title} has a block that cannot be played:\n{block}"
        yield from map(Command, parts[::3], parts[1::3], parts[2::3], strict=True)


def matches(wanted: str, got: str) -> bool:
    """Empty lines and the widths of columns do not count."""
    def lines(text: str) -> list[str]:
        return [" ".join(line.split()) for line in text.splitlines() if line.strip()]

    pattern = "".join(r"(?:.*\n)*" if line == "…" else re.escape(line).replace("…", ".*") + "\n" for line in lines(wanted))
    return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in lines(got))))


def listens(host: str, port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class Machine:
    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name, self.root = site, name, site.home / name
        self.log = self.root / "service.log"
        self.loopback = f"127.11.0.{len(site.machines) + 1}"
        self.process: subprocess.Popen[bytes] | None = None
        self.is_enabled = False
        for path in "etc/ringbolt", "etc/prometheus", "var/lib/ringbolt":
            (self.root / path).mkdir(parents=True)
        (self.root / "mnt").symlink_to(site.home / "mnt")

    def path(self, path: str) -> Path:
        return self.root / path.lstrip("/")

    def write(self, path: str, text: str, appends: bool = False) -> None:
        with self.path(path).open("a" if appends else "w") as file:
            file.write(self.site.inward(text))

    def address(self) -> str:
        """A machine has the address that its node advertises."""
        settings = self.path(SETTINGS)
        found = re.findall(r"(?m)^advertised.listeners=\w+://([\d.]+)", settings.read_text()) if settings.exists() else []
        return found[-1] if found else self.loopback

    def environment(self) -> dict[str, str]:
        return ENV | {"PATH": f"{self.site.home}/bin:{ENV['PATH']}", "HOSTNAME": self.name, "RINGBOLT_CONFIG": SETTINGS.lstrip("/")}

    def sh(self, command: str, code: int = 0) -> str:
        """Runs a command in the words of the manual, expects the exit code, and returns both outputs."""
        if words := re.fullmatch(r"systemctl ([\w -]+) (ringbolt|prometheus) *(#.*)?", command):
            return self.systemctl(words[1], words[2])
        script = f"{SHELL}default={self.address()}:{self.site.ports[9092]}\n" + self.site.inward(command).replace("127.0.0.1", self.loopback)
        done = subprocess.run(["bash", "-c", script], cwd=self.root, env=self.environment(), text=True, timeout=180,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        said = self.site.outward(done.stdout.replace(self.loopback, "127.0.0.1"))
        assert done.returncode == code, f"{self.name}# {command}\nended with {done.returncode}:\n{said}"
        return said

    def systemctl(self, verb: str, unit: str) -> str:
        assert verb in ("start", "stop", "restart", "enable --now", "is-enabled", "freeze", "thaw"), f"systemctl {verb} is not imitated"
        if verb == "is-enabled":
            return "enabled\n" if self.is_enabled else "disabled\n"
        if verb in ("freeze", "thaw") and (process := self.process):
            process.send_signal(signal.SIGSTOP if verb == "freeze" else signal.SIGCONT)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED if verb == "freeze" else os.WCONTINUED)
            return ""
        self.is_enabled |= verb == "enable --now"
        if verb in ("stop", "restart") and self.process:
            assert self.stop(signal.SIGTERM) == 0, f"{self.name} has not stopped cleanly"
        if verb != "stop" and not self.process:
            self.start_node() if unit == "ringbolt" else self.start_prometheus()
        return ""

    def start_node(self) -> None:
        text = self.path(SETTINGS).read_text().replace("0.0.0.0", self.address()).replace("127.0.0.1", self.loopback)
        self.path("running.properties").write_text(f"{text}\nshards=1\nshards.pin=false\n")
        self.start([BINARY, "--config", "running.properties"], self.address(), 9093, 9193, *[9092] * ("\ncontroller." not in text))

    def start_prometheus(self) -> None:
        self.start([self.site.home / "bin/prometheus", "--config.file=etc/prometheus/prometheus.yml", "--storage.tsdb.path=tsdb",
                    f"--web.listen-address={self.loopback}:{self.site.ports[9090]}"], self.loopback, 9090)

    def start(self, command: list[Any], host: str, *ports: int) -> None:
        with self.log.open("a") as log:
            process = self.process = subprocess.Popen(command, cwd=self.root, env=ENV, stdout=log, stderr=log)
        until(lambda: process.poll() is not None or any(listens(host, self.site.ports[it]) for it in ports), f"the start of {self.name}")
        assert process.poll() is None, f"{self.name} has not started"

    def stop(self, how: signal.Signals = signal.SIGKILL) -> int | None:
        if not self.process:
            return None
        self.process.send_signal(how)
        code, self.process = self.process.wait(90), None
        return code


class Site:
    """The machines of one scenario. One exists from its first mention on."""

    def __init__(self, verbose: bool = False) -> None:
        self.home, self.verbose = Path(tempfile.mkdtemp(prefix="ringbolt-procedures.")), verbose
        self.machines: dict[str, Machine] = {}
        self.ports = {port: free_port() for port in (9090, 9092, 9093, 9094, 9192, 9193, 9194, 9644)}
        for path in "bin", "mnt/backup":
            (self.home / path).mkdir(parents=True)
        (self.home / "bin/ringbolt").symlink_to(BINARY)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failed: object, *_: object) -> None:
        for machine in self.machines.values():
            machine.stop()
            if failed and machine.log.exists():
                print(f"--- {machine.name}", *self.outward(machine.log.read_text()).splitlines()[-8:], sep="\n", file=sys.stderr)
        shutil.rmtree(self.home)

    def __getitem__(self, name: str) -> Machine:
        if name not in self.machines:
            self.machines[name] = Machine(self, name)
        return self.machines[name]

    def each(self, hosts: str) -> list[Machine]:
        """The machines of `node1`, `node[1-3]` or `node[1,3]`."""
        name, _, numbers = hosts.removesuffix("]").partition("[")
        if not numbers:
            return [self[name]]
        ranges = [part.split("-") for part in numbers.split(",")]
        return [self[f"{name}{n}"] for ends in ranges for n in range(int(ends[0]), int(ends[-1]) + 1)]

    def inward(self, text: str) -> str:
        text = re.sub(rf"(?<![\w/.])/(?={TOP_DIRECTORIES})", "", text)
        text = re.sub(r"\b10\.0\.(?=\d)", "127.10.", text).replace("-g ringbolt", f"-g {os.getgid()}")
        text = text.replace("--reflink=always", "--reflink=auto")
        return re.sub(r"(?<=:)\d{4}\b", lambda port: str(self.ports.get(int(port[0]), port[0])), text)

    def outward(self, text: str) -> str:
        text = re.sub(rf"{re.escape(str(self.home))}/\w+/", "/", text)
        for port, real in self.ports.items():
            text = text.replace(f":{real}", f":{port}")
        text = re.sub(rf"(?<![\w/.])(?={TOP_DIRECTORIES})", "/", text.replace("127.10.", "10.0."))
        text, removed = NEARLY_FULL.subn("", text)
        has_findings = re.search(r"(?m)^(warning|CRITICAL) ", text)
        return text + "No problems found.\n" if removed and not has_findings else text

    def sh(self, hosts: str, command: str, output: str = "…") -> None:
        """Runs a command on all these machines at once, and compares each output."""
        def once(machine: Machine) -> str:
            said = machine.sh(command)
            assert matches(output, said), f"{machine.name}# {command}\nthe page says:\n{output}\nbut it prints:\n{said}"
            return f"{machine.name}# {command}\n{said}"

        def play(machine: Machine) -> str:
            return until(lambda: once(machine), "the page's output") if "# repeat" in command else once(machine)

        with ThreadPoolExecutor() as pool:
            transcript = "".join(pool.map(play, self.each(hosts)))
        if self.verbose:
            print(transcript, end="", flush=True)

    def play(self, page: str, title: str, before: dict[str, Callable[[], object]] | None = None,
             edits: dict[str, str] | None = None) -> None:
        """`before` has what the prose asks for, by the start of the command that follows it. `edits` replace text of the section."""
        due = dict(before or {})
        found = list(steps(page, title, edits or {}))
        # A file may be copied to a machine before its first command.
        for step in found:
            self.each(step.hosts)
        for step in found:
            if isinstance(step, File):
                for machine in self.each(step.hosts):
                    machine.write(step.path, step.text, step.appends)
                continue
            for start in [start for start in due if step.text.startswith(start)]:
                due.pop(start)()
            self.sh(step.hosts, step.text, step.output)
        assert not due, f"{title} lacks: {list(due)}"
