"""A share group while its leader, its coordinator and its members are killed; see scripts/clients/share_failover."""

import collections
import subprocess
import sys
import threading
import time
from typing import Any

from share_member import CLIENTS, Connection, Member, Queue, events, prepare, until

PARTITIONS = 3


class Run:
    def __init__(self, bootstrap: str, cluster: list[str]) -> None:
        self.addresses, self.cluster = bootstrap.split(","), cluster
        settings = {"share.record.lock.duration.ms": 10_000, "share.delivery.count.limit": 10}
        self.queue = Queue(bootstrap, "failover", PARTITIONS, 3, settings)
        self.members = [Member(client, bootstrap, self.queue.name) for client in CLIENTS]
        self.produced: set[tuple[int, int]] = set()
        self.is_producing = True
        self.producing = threading.Thread(target=self.produce, daemon=True)
        self.producing.start()

    def on_produced(self, error: object, record: Any) -> None:
        if not error:
            self.produced.add((record.partition(), record.offset()))

    def produce(self) -> None:
        producer, count = self.queue.producer, 0
        while self.is_producing:
            count += 1
            producer.produce(self.queue.name, b"accept" if count % 10 else b"release-once", partition=count % PARTITIONS,
                             on_delivery=self.on_produced)
            producer.poll(0)
            time.sleep(0.01)
        producer.flush(60)

    def partitions(self) -> list[dict[str, Any]]:
        (topic,) = self.queue.admin.call("Metadata", 12, Topics=[dict(Name=self.queue.name)])["Topics"]
        return sorted(topic["Partitions"], key=lambda one: one["PartitionIndex"])

    def progress(self, what: str) -> None:
        """Waits for new confirmations in every partition."""
        since, begun = time.time_ns(), time.monotonic()

        def has_all() -> bool:
            new = collections.Counter(one.record[0] for one in events(self.members, "confirmed") if one.time_ns > since)
            return all(new[partition] >= 10 for partition in range(PARTITIONS))

        until(f"acceptances are confirmed {what}", has_all, 90)
        print(f"ok   acceptances are confirmed {what} ({time.monotonic() - begun:.1f} s)")

    def kill_broker(self, node: int, role: str) -> None:
        self.queue.admin = Connection(self.addresses[node % 3])
        subprocess.run([self.cluster[0], "kill", str(node), *self.cluster[1:]], check=True, stdout=subprocess.DEVNULL)
        self.progress(f"without {role}, broker {node}")
        subprocess.run([self.cluster[0], "start", str(node), *self.cluster[1:]], check=True, stdout=subprocess.DEVNULL)
        until("all replicas are in sync", lambda: all(len(one["IsrNodes"]) == 3 for one in self.partitions()))

    def disturb(self) -> None:
        until("each client has got records", lambda: all(member.events for member in self.members))
        self.progress("in the whole cluster")
        coordinator = self.queue.coordinator()["NodeId"]
        self.kill_broker(next(one["LeaderId"] for one in self.partitions() if one["LeaderId"] != coordinator), "a leader")
        self.kill_broker(self.queue.coordinator()["NodeId"], "the coordinator")
        for member in self.members[:]:
            assert member.process.poll() is None, f"{member.client} has ended"
            member.process.kill()
            self.members.append(Member(member.client, self.queue.bootstrap, self.queue.name))
            self.progress(f"after SIGKILL for {member.client}")
        self.is_producing = False
        self.producing.join()
        until("the lag is 0", lambda: self.queue.lag() == [0] * PARTITIONS, 90)
        for member in self.members[len(CLIENTS):]:
            member.stop()

    def check(self) -> None:
        got, confirmed = events(self.members, "got"), events(self.members, "confirmed")
        missing = self.produced - {one.record for one in got}
        assert not missing, f"{len(missing)} records were never delivered, such as {min(missing)}"
        by_record = {one.record: one for one in reversed(confirmed)}
        # A client may hand out a record that it had fetched before its lock expired. That is an earlier delivery.
        late = [one for one in got if (done := by_record.get(one.record)) and one.time_ns > done.time_ns and one.delivery >= done.delivery]
        assert not late, f"{len(late)} records came after their acceptance was confirmed, such as {late[0]}"
        print(f"ok   {len(self.produced)} records: each delivered, none after its acceptance; {len(got)} deliveries, {len(confirmed)} confirmed")


def main(bootstrap: str, *cluster: str) -> None:
    prepare(CLIENTS)
    run = Run(bootstrap, list(cluster))
    try:
        run.disturb()
    finally:
        for member in run.members:
            member.process.kill()
    run.check()


main(*sys.argv[1:])
