"""A source of Kafka Connect that delivers exactly once, while its worker is killed; see scripts/clients/connect_exactly_once.

connect_exactly_once_suite.py LIB BOOTSTRAP [--kills N] [--replicas N] [--keep]
"""

import collections
import threading
import time

from confluent_kafka.admin import AdminClient, NewTopic
from connect_suite import Suite, Worker, arguments, carry_out, fail, say, wait_for
from isolation import EACH, View, unfinished

PACE = 500  # lines a second


class ExactlyOnce(Suite):
    settings = {"exactly.once.source.support": "enabled"}

    def write(self):
        """The file grows until there is enough, also while no worker lives."""
        self.written, self.enough = 0, threading.Event()
        with open(self.source, "a", buffering=1) as out:
            while not self.enough.wait(50 / PACE):
                for _ in range(50):
                    out.write(f"line {self.written}\n")
                    self.written += 1

    def start(self):
        worker = Worker(self, len(self.workers) + 1)
        self.workers.append(worker)
        wait_for(f"worker {len(self.workers)} answers", lambda: worker.call("GET", "/connectors") is not None)
        return worker

    def run(self):
        topic = f"{self.name}-lines"
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 2})
        admin.create_topics([NewTopic(topic, 1, self.replicas)])[topic].result(30)
        committed, everything = (View(self.bootstrap, topic, 1, isolation) for isolation in EACH)
        source = {"connector.class": "FileStreamSource", "tasks.max": 1, "file": self.source, "topic": topic}
        # Without "required", a source that lacks exactly-once would pass. Transactions last long enough for a kill to
        # hit one.
        source |= {"exactly.once.support": "required", "transaction.boundary": "interval", "transaction.boundary.interval.ms": 3000}

        worker = self.start()
        wait_for("the source is created", lambda: worker.call("PUT", "/connectors/source/config", source))
        writer = threading.Thread(target=self.write, daemon=True)
        writer.start()
        before = 0
        for _ in range(self.options.kills):
            # After the last kill's records and their marker, there is committed data again, and then an open
            # transaction.
            wait_for(
                "lines are committed, and others are not yet",
                lambda: committed.end() > before + 1 and unfinished(committed, everything) > 100,
            )
            worker.process.kill()
            worker.process.wait()
            say(f"the worker is killed; {unfinished(committed, everything)} lines were in its transaction")
            before = everything.end()
            worker = self.start()
        wait_for("lines are committed again", lambda: committed.end() > before + 1)
        self.enough.set()
        writer.join()
        wait_for("every line has arrived", lambda: len(committed.read()) >= self.written)
        worker.process.terminate()
        say(f"the worker ended with {worker.process.wait(30)}")
        self.judge([message.value().decode() for message in committed.read_all()], len(everything.read_all()))

    def judge(self, got, with_aborted):
        wanted = [f"line {n}" for n in range(self.written)]
        if got != wanted:
            counts = collections.Counter(got)
            missing = [line for line in wanted if line not in counts]
            twice = [line for line in counts if counts[line] > 1]
            at = next((at for at, pair in enumerate(zip(got, wanted)) if pair[0] != pair[1]), min(len(got), len(wanted)))
            fail(
                f"of {len(wanted)} lines {len(missing)} are missing {missing[:3]}, {len(twice)} came again {twice[:3]}; "
                f"the first that is not in its place: {got[at : at + 3]} instead of {wanted[at : at + 3]}"
            )
        aborted = with_aborted - len(wanted)
        if aborted <= 0:
            fail("no transaction was aborted, so the kills do not show")
        say("done")
        print(f"ok   {len(wanted)} lines, each once and in order; {aborted} lines of the killed workers were aborted")


carry_out(ExactlyOnce(arguments("lib", "bootstrap", kills=2, replicas=1)))
