"""Writes its input's lines to a topic with confluent-kafka, and prints what a group reads there."""

import sys

from confluent_kafka import Consumer, Producer

settings = {"bootstrap.servers": sys.argv[1]}
lines = sys.stdin.read().splitlines()
producer = Producer({**settings, "enable.idempotence": True, "compression.type": "lz4"})
for line in lines:
    producer.produce("numbers", line)
producer.flush()

consumer = Consumer({**settings, "group.id": "readers", "auto.offset.reset": "earliest"})
consumer.subscribe(["numbers"])
for _ in lines:
    print(consumer.poll().value().decode())
consumer.close()
