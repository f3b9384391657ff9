"""A member of a share group with confluent-kafka, which cannot renew locks; see share_member.py.

share_confluent_kafka.py BOOTSTRAP TOPIC GROUP
"""

import os
import select
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, Message, ShareConsumer


def report(event: str, message: Message) -> None:
    print(event, message.partition(), message.offset(), message.delivery_count(), time.time_ns(), flush=True)


def poll_once(consumer: ShareConsumer) -> None:
    accepted = []
    for message in consumer.poll(0.2):
        report("got", message)
        order, is_first = message.value(), message.delivery_count() == 1
        if order == b"crash" and is_first:
            os._exit(9)
        if order == b"release" or order == b"release-once" and is_first:
            consumer.acknowledge(message, AcknowledgeType.RELEASE)
        elif order == b"reject":
            consumer.acknowledge(message, AcknowledgeType.REJECT)
        else:
            consumer.acknowledge(message, AcknowledgeType.ACCEPT)
            accepted.append(message)
    confirmed = {id.partition for id, error in consumer.commit_sync(20).items() if error is None}
    for message in accepted:
        if message.partition() in confirmed:
            report("confirmed", message)


def main(bootstrap: str, topic: str, group: str) -> None:
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit",
                "max.poll.records": 20, "fetch.wait.max.ms": 200, "log_level": 2}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([topic])
        while not select.select([sys.stdin], [], [], 0)[0]:
            try:
                poll_once(consumer)
            except KafkaException as error:
                if error.args[0].fatal():
                    raise
                print(error, file=sys.stderr)


main(*sys.argv[1:])
