"""The drill's librdkafka clients: `move_clients.py KEY=VALUE ...`. MoveClients.java is the same.

Standard input has the orders `start NAME` and `stop NAME`. Each line of the output has a client's
name and one of these events:

    acked TOPIC PARTITION OFFSET KEY VALUE    a record was acknowledged; `-` is a tombstone
    refused                                   a record was refused, so it is sent again
    committing ID, committed ID, aborted ID   a transaction, whose records have the value ID
    read TOPIC PARTITION OFFSET KEY           a consumer got a record
    stored TOPIC PARTITION OFFSET             a consumer has committed this position
    failed REASON, stopped                    the client has ended
"""

import os
import sys
import threading
import time
from collections import Counter

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

PAUSE_S = 0.1
READ = ["words", "payments"]
PARTITIONS = 3
REFUSALS = (
    KafkaError.TOPIC_AUTHORIZATION_FAILED,
    KafkaError.MSG_SIZE_TOO_LARGE,
    KafkaError.POLICY_VIOLATION,
    # A refusal has made the transaction fail.
    KafkaError._PURGE_QUEUE,
)
SETTINGS = dict(setting.split("=", 1) for setting in sys.argv[1:])
# The number of each producer's next record or transaction, which outlasts its restarts.
numbers: Counter[str] = Counter()
stopping: set[str] = set()


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)).replace("\n", " ") + "\n").encode())


def send(name: str, producer: Producer, topic: str, key: str, value: str | None) -> bool:
    """Returns False if the record was refused."""
    outcomes = []
    try:
        producer.produce(topic, value, key, on_delivery=lambda *outcome: outcomes.append(outcome))
        producer.flush()
        error, record = outcomes[0]
    except KafkaException as failure:
        error = failure.args[0]
    if error is None:
        say(name, "acked", topic, record.partition(), record.offset(), key, value or "-")
    elif error.code() in REFUSALS:
        say(name, "refused")
    else:
        raise KafkaException(error)
    return error is None


def produce(name: str) -> None:
    producer = Producer(SETTINGS | {"enable.idempotence": True})
    while name not in stopping:
        number = numbers[name]
        if number % 2:
            record = "words", f"{name}-{number}", f"word{number % 7}"
        else:
            record = "balances", f"{name}-{number % 5}", str(number) if number % 11 else None
        numbers[name] += send(name, producer, *record)
        time.sleep(PAUSE_S)


def transact(name: str) -> None:
    producer = Producer(SETTINGS | {"transactional.id": name})
    producer.init_transactions()
    while name not in stopping:
        numbers[name] += 1
        payment = f"{name}-{numbers[name]}"
        producer.begin_transaction()
        keys = (f"{payment}-from", f"{payment}-to")
        if (
            all(send(name, producer, "payments", key, payment) for key in keys)
            and numbers[name] % 3
        ):
            say(name, "committing", payment)
            producer.commit_transaction()
            say(name, "committed", payment)
        else:
            producer.abort_transaction()
            say(name, "aborted", payment)
        time.sleep(4 * PAUSE_S)


def consume(name: str, kind: str) -> None:
    protocol = "classic" if kind == "assigned" else kind
    settings = {"group.id": name, "group.protocol": protocol, "enable.auto.commit": False}
    settings |= {"auto.offset.reset": "earliest", "isolation.level": "read_committed"}
    if protocol == "classic":
        settings["session.timeout.ms"] = 30_000
    consumer = Consumer(SETTINGS | settings)
    if kind == "assigned":
        consumer.assign([TopicPartition(topic, n) for topic in READ for n in range(PARTITIONS)])
    else:
        consumer.subscribe(READ)
    while name not in stopping:
        positions = {}
        for record in consumer.consume(500, 0.5):
            if not record.error():
                place = record.topic(), record.partition()
                say(name, "read", *place, record.offset(), record.key().decode())
                positions[place] = record.offset() + 1
            elif record.error().fatal():
                raise KafkaException(record.error())
        if not positions:
            continue
        try:
            offsets = [TopicPartition(*place, offset) for place, offset in positions.items()]
            for one in consumer.commit(offsets=offsets, asynchronous=False):
                if not one.error:
                    say(name, "stored", one.topic, one.partition, one.offset)
        except KafkaException as error:
            print(f"{name} could not commit: {error}", file=sys.stderr)
    consumer.close()


def run(name: str) -> None:
    kind = name.split("-")[1]
    try:
        if kind == "producer":
            produce(name)
        elif kind == "transactions":
            transact(name)
        else:
            consume(name, kind)
        say(name, "stopped")
    except (KafkaException, SystemError) as error:
        say(name, "failed", error.__cause__ or error)


for line in sys.stdin:
    order, client = line.split()
    if order == "start":
        stopping.discard(client)
        threading.Thread(target=run, args=[client], daemon=True).start()
    else:
        stopping.add(client)
os._exit(0)
