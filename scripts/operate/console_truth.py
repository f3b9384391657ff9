#!/usr/bin/env python3
"""In Chromium, the console's search finds what exists, and its forms do what they have shown.

    RINGBOLT=target/debug/ringbolt [SCREENSHOTS=DIR] python scripts/operate/console_truth.py [TRIAL…]

Needs: scripts/clients/install python chromium, and that set's Python.
"""

import json
import os
import sys
import time
import urllib.request
from urllib.parse import urlencode

from browser import Browser
from confluent_kafka import Producer
from nodes import Cluster, until

ROWS = "[...document.querySelectorAll('main summary')]"


def visit(cluster: Cluster, tab: Browser, path: str, **fields: object) -> str:
    tab.open(f"{cluster[1].http}{path}?{urlencode(fields)}")
    return str(tab.value("document.body.innerText"))


def submit(tab: Browser, **fields: str) -> None:
    for name, value in fields.items():
        tab.value(f"document.querySelector('main [name={name}]').value = {json.dumps(value)}")
    tab.value("window.left = true; document.querySelector('main .primary').click()")
    tab.until("!window.left")


def shoot(tab: Browser, name: str) -> None:
    if directory := os.environ.get("SCREENSHOTS"):
        tab.shoot(f"{directory}/{name}.png")


def fetched_bytes(cluster: Cluster, topic: str) -> float:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{cluster[1].http}/metrics") as response:
        lines = response.read().decode().splitlines()
    (line,) = (it for it in lines if it.startswith("ringbolt_topic_fetched_bytes_total") and f'"{topic}"' in it)
    return float(line.split()[-1])


def trial_search(cluster: Cluster, tab: Browser) -> None:
    cluster.run("topic", "create", "people", "-p", 1)
    producer = Producer({"bootstrap.servers": cluster.bootstrap})
    now_ms = int(time.time() * 1000)
    producer.produce("people", json.dumps({"name": "Müller", "tags": [1, 2]}, separators=(",", ":")), b"\0\0\0*", timestamp=now_ms - 9000)
    producer.produce("people", "a" * 158 + "😀", "emoji", timestamp=now_ms)
    producer.flush(60)

    def offsets(**fields: object) -> list[str]:
        visit(cluster, tab, "/topics/messages", name="people", **fields)
        return list(tab.value(f"{ROWS}.map(it => it.children[1].innerText)"))

    assert offsets() == ["1", "0"]
    cut, key = tab.value(f"[{ROWS}[0].lastChild.innerText, {ROWS}[1].children[3].innerText]")
    assert cut == "a" * 158 + "…", cut
    tab.value(f"{ROWS}[1].click()")
    shown = tab.value("document.querySelector('pre.json').innerText")
    for fields in {"key": key}, {"value": shown.replace("\n", " ")}, {"value": "Müller"}, {"value": '"tags": ['}:
        assert offsets(**fields) == ["0"], fields
    assert offsets(value="Muller") == []
    assert offsets(at=now_ms - 1) == offsets(at=1) == ["1"]
    assert offsets(at=1, **{"from": "oldest"}) == ["0", "1"]
    assert offsets(at=1, **{"from": "newest"}) == ["1", "0"]
    tab.shows("It does not use the offset or time")
    assert offsets(at=99) == []
    tab.shows("No partition reaches offset 99")

    writer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "open"})
    writer.init_transactions(90)
    writer.begin_transaction()
    writer.produce("people", "undecided")
    writer.flush(60)
    cluster.run("produce", "people", input="behind\n")
    assert offsets(value="behind") == []
    tab.shows("2 offsets cannot be searched yet")
    shoot(tab, "search")
    writer.commit_transaction(60)
    until(lambda: offsets(value="behind") == ["3"])
    assert "cannot be searched" not in tab.value("document.body.innerText")

    cluster.run("consume", "people", "-n", 1)
    consumed = until(lambda: fetched_bytes(cluster, "people"))
    assert consumed < 1000, f"{consumed} bytes include those of the searches"


def trial_produce(cluster: Cluster, tab: Browser) -> None:
    cluster.run("topic", "create", "clicks", "-p", 1)
    for count in 1, 2:
        visit(cluster, tab, "/topics/produce", name="clicks")
        # A browser sends the form with each click, unless the first page has come by the second.
        tab.value("""const form = document.querySelector('form.fields'); form.value.value = 'once';
            const post = () => fetch(form.action, {method: 'POST', body: new URLSearchParams(new FormData(form))});
            Promise.all([post(), post()]).then(() => document.querySelector('#send').click())""")
        tab.shows(f"offset {count - 1}")
        assert cluster.run("consume", "clicks") == "once\n" * count
    tab.value("document.querySelector('[name=value]').value = 'x'.repeat(2e6); document.querySelector('#send').click()")
    tab.shows("this form takes 256 KiB")
    assert tab.value("document.querySelector('[name=value]').value.length") == 2_000_000


def trial_settings(cluster: Cluster, tab: Browser) -> None:
    visit(cluster, tab, "/topics/create")
    submit(tab, name="spaced", configs=" retention.ms = 3 days \nsegment.bytes = 2 MiB")
    shown = until(lambda: "(3 d)" in (text := visit(cluster, tab, "/topics/configs", name="spaced")) and text)
    assert "259200000 (3 d)" in shown and "2097152 (2.0 MiB)" in shown, shown
    shoot(tab, "settings")


def trial_reset(cluster: Cluster, tab: Browser) -> None:
    cluster.run("topic", "create", "jobs", "-p", 2)
    for partition in 0, 1:
        cluster.run("produce", "jobs", "-p", partition, input="x\n" * 100)

    def commit(offset: int) -> None:
        cluster.run("group", "reset", "workers", "--topic", "jobs:0", "--to-offset", offset, "--yes")

    commit(10)
    cluster.run("topic", "trim", "jobs", "-p", 0, "--to-offset", 40, "--yes")
    shown = visit(cluster, tab, "/groups/offsets", name="workers")
    assert "≥ 60" in shown and "jobs-1" in shown, shown
    assert "≥ 60" in visit(cluster, tab, "/groups")
    shown = visit(cluster, tab, "/groups/reset", name="workers", to="offset", at=70)
    assert "0 records again, and skip 30. It has no offset yet in 1 partition, and would read 30 records" in shown, shown
    shoot(tab, "reset")
    commit(100)
    submit(tab)
    tab.shows("the offsets have moved")
    assert "read 30 records again" in visit(cluster, tab, "/groups/reset", name="workers", to="offset", at=70)
    submit(tab)
    tab.shows("The offsets are reset")
    shown = str(tab.value("document.querySelector('.tiles dd').innerText"))
    assert shown == "60", shown


def trial_tail(cluster: Cluster, tab: Browser) -> None:
    cluster.run("topic", "create", "live", "-p", 1)
    cluster.run("produce", "live", input="".join(f"old{n}\n" for n in range(40)))
    visit(cluster, tab, "/topics/tail", name="live")
    tab.value(f"{ROWS}[2].click()")
    top = "Math.round(document.querySelector('details[open]').getBoundingClientRect().top)"
    before = tab.value(top)
    cluster.run("produce", "live", input="".join(f"more{n}\n" for n in range(30)))
    tab.shows("more29")
    assert abs(tab.value(top) - before) <= 1, (before, tab.value(top))
    tab.press("p")
    cluster.run("topic", "delete", "live", "--yes")
    cluster.run("topic", "create", "live", "-p", 1)
    cluster.run("produce", "live", input="first\nsecond\n")
    tab.press("p")
    for text in "first", "second", "The topic was created anew":
        tab.shows(text)


if __name__ == "__main__":
    with Cluster() as started, Browser() as browser:
        browser.screen(1280, 800)
        for trial in sys.argv[1:] or ["search", "produce", "settings", "reset", "tail"]:
            globals()[f"trial_{trial}"](started, browser)
            print("ok", trial, flush=True)
        assert not browser.errors, browser.errors
