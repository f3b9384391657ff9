"""A broker whose journal has a damaged frame before valid ones says so, leaves all ISRs, and catches up."""

from nodes import Cluster, until

RECORDS = [f"record {n}" for n in range(30)]


def main() -> None:
    with Cluster(3, {"min.insync.replicas": 2}) as cluster:
        cluster.run("topic", "create", "t", "-r", 3)
        victim = cluster[cluster.json("topic", "describe", "t")["partitions"][0]["replicas"][-1]]
        for half in RECORDS[:15], RECORDS[15:]:
            cluster.run("produce", "t", input="\n".join(half))
        # Its frames stay live for 15 s.
        victim.kill()
        journal = victim.dirs[0] / "journal"
        first = RECORDS[0].encode()
        (part,) = (path for path in journal.glob("*.synced.*") if first in path.read_bytes())
        part.write_bytes(part.read_bytes().replace(first, first.upper()))
        victim.start()
        assert "the journal is damaged, and synced records may be lost" in victim.log.read_text()
        until(lambda: any("has a damaged journal" in node.log.read_text() for node in cluster), "the controller")
        until(lambda: len(cluster.json("topic", "describe", "t")["partitions"][0]["isr"]) == 3, "a full ISR")
        assert not list(journal.glob("*.lost")), "the controller knows, so the next start reports nothing"
        assert cluster.run("consume", "t").splitlines() == RECORDS
    print("ok   a damaged journal is reported, and its broker catches up")


if __name__ == "__main__":
    main()
