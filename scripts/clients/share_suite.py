"""Share groups with real clients and tools, on any broker; see scripts/clients/share."""

import functools
import json
import os
import re
import subprocess
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kafka_tools
import share_protocol
from share_member import CLIENTS, HERE, SCRATCH, Member, Queue, events, installed, prepare, until
from share_protocol import ACCEPT, REJECT, RawMember, same


def client(name: str, bootstrap: str) -> None:
    """two members share a partition: accept, release, reject, the limit on deliveries, a crash, renewal"""
    queue = Queue(bootstrap, name, settings={"share.delivery.count.limit": 3})
    members = [Member(name, bootstrap, queue.name) for _ in range(2)]
    orders: list[str] = []

    def run(more: list[str]) -> None:
        orders.extend(more)
        queue.produce(more)
        until("all records are finished", lambda: queue.lag() == [0])

    def deliveries(offset: int) -> list[int]:
        return [one.delivery for one in events(members, "got") if one.record == (0, offset)]

    def both_work() -> bool:
        run(["accept"] * 100)
        return all(member.events for member in members)

    try:
        until("both members have got records", both_work)
        run(["accept", "release-once", "reject", "accept", "release", "accept"])
        run(["crash"])
        until("a member has crashed", lambda: 9 in [member.process.poll() for member in members])
        if name != "confluent-kafka":
            queue.configure({"share.record.lock.duration.ms": 2000})
            run(["renew"])
        for member in members:
            if member.process.returncode != 9:
                member.stop()
    finally:
        for member in members:
            member.process.kill()
    expected = {"accept": [1], "renew": [1], "reject": [1], "release-once": [1, 2], "crash": [1, 2], "release": [1, 2, 3]}
    same([(offset, order, deliveries(offset)) for offset, order in enumerate(orders) if deliveries(offset) != expected[order]], [])
    confirmed = sorted(one.record[1] for one in events(members, "confirmed"))
    same(confirmed, [offset for offset, order in enumerate(orders) if order not in ("reject", "release")])


def manual(bootstrap: str) -> None:
    """the worker of docs/share-groups.md"""
    queue = Queue(bootstrap, "manual")
    queue.produce(['{"id": 1}', "not json", '{"id": 2}'])
    found = re.search(r"```python\n(.*?)```", (HERE / "../../docs/share-groups.md").read_text(), re.DOTALL)
    assert found
    code = found[1].replace("127.0.0.1:9092", bootstrap).replace('"jobs"', f'"{queue.name}"').replace('"workers"', f'"{queue.name}"')
    with subprocess.Popen([sys.executable, "-u", "-c", code], stdout=subprocess.PIPE, text=True) as worker:
        try:
            until("all records are finished", lambda: queue.lag() == [0])
        finally:
            worker.kill()
        same(worker.communicate()[0], "done: {'id': 1}\ndone: {'id': 2}\n")


def command_line(bootstrap: str) -> None:
    """ringbolt consume and ringbolt group"""
    queue = Queue(bootstrap, "cli", settings={"share.partition.max.record.locks": 100})
    name = queue.name

    def ringbolt(*words: str) -> str:
        return subprocess.check_output([os.environ["RINGBOLT"], *words, "-b", bootstrap], text=True, timeout=90)

    queue.produce(map(str, range(150)))
    same(ringbolt("consume", name, "--share-group", name, "-n", "3"), "0\n1\n2\n")
    member = RawMember(queue)
    same(member.take(100)[0], (3, 1))
    same(member.acknowledge((4, 101, [ACCEPT]), (102, 102, [REJECT])), 0)
    described = json.loads(ringbolt("group", "describe", name, "--format", "json"))
    (window,) = described["offsets"]
    same((described["protocol"], len(described["members"]), window["lag"]), ("share", 1, 48))
    # Kafka does not tell these.
    if window["in_flight"] is not None:
        same((window["start"], window["in_flight"], window["blocked_by"]["offset"]), (3, 1, 3))
        assert f"{name}-0 is held back by offset 3: held by {member.ids['MemberId']}" in ringbolt("group", "describe", name)
    member.leave()
    ringbolt("group", "reset", name, "--to-offset", "148", "--yes")
    same([one["lag"] for one in json.loads(ringbolt("group", "list", "--format", "json")) if one["name"] == name], [2])
    same(ringbolt("consume", name, "--share-group", name), "148\n149\n")
    ringbolt("group", "delete", name, "--yes")
    same(queue.progress(), {})


def tools(bootstrap: str) -> None:
    """Kafka's four share tools"""
    queue = Queue(bootstrap, "tools")
    name = queue.name

    def tool(tool: str, expected: str, *words: object) -> str:
        output = str(kafka_tools.tool(installed("java") / "lib", bootstrap, tool, *words))
        assert re.search(expected, output), f"{tool} {words} does not say {expected}:\n{output[-2000:]}"
        return output

    def groups(expected: str, *words: object) -> str:
        return tool("kafka-share-groups", expected, "--group", name, *words)

    queue.produce(map(str, range(10)))
    tool("kafka-console-share-consumer", r"(?s)0\n1\n2\n.*9\n.*total of 10 messages", "--topic", name, "--group", name, "--max-messages", 10)
    queue.produce(["accept"] * 10)
    tool("kafka-verifiable-share-consumer", r'"offsets_acknowledged"', "--topic", name, "--group-id", name, "--max-messages", 10,
         "--acknowledgement-mode", "sync")
    queue.produce(["accept"] * 1000)
    tool("kafka-share-consumer-perf-test", r", 1000, ", "--topic", name, "--group", name, "--num-records", 1000, "--timeout", 30_000)
    tool("kafka-share-groups", rf"{name} +Empty", "--list", "--state")
    groups(rf"{name} +0 +\S+ +\d+ +0", "--describe", "--verbose")
    groups(rf"{name} +0 +0", "--reset-offsets", "--topic", name, "--to-earliest", "--execute")
    plan = Path(SCRATCH.name, "plan.csv")
    plan.write_text(f"{name},0,1000\n")
    groups(rf"{name} +0 +1000", "--reset-offsets", "--from-file", plan, "--execute")
    same(queue.progress(), {0: (1000, 20)})
    member = RawMember(queue)
    groups(rf"{member.ids['MemberId']} .* {name}:0", "--describe", "--members")
    member.leave()
    groups(rf"{name} +Successful", "--delete-offsets", "--topic", name)
    same(queue.progress(), {})
    groups("was successful", "--delete")


def main(bootstrap: str, *wanted: str) -> int:
    cases: dict[str, tuple[str | None, Callable[[str], None]]] = {name: (client.__doc__, functools.partial(client, name)) for name in CLIENTS}
    cases |= {case.__name__: (case.__doc__, case) for case in [*share_protocol.CASES, manual, command_line, tools]}
    names = list(wanted or cases.keys() - {"tools"}) if wanted != ("all",) else list(cases)
    prepare(names)

    def run(name: str) -> bool:
        about, case = cases[name]
        try:
            case(bootstrap)
        except Exception:
            print(f"FAIL {name}: {about}\n{traceback.format_exc()}")
            return False
        print(f"ok   {name}: {about}")
        return True

    with ThreadPoolExecutor(4) as pool:
        return int(not all(list(pool.map(run, sorted(names)))))


sys.exit(main(*sys.argv[1:]))
