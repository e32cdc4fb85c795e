"""A worker of a share group with confluent-kafka; see compat-tests/tests/share/worker.rs."""

import sys
import threading

from confluent_kafka import AcknowledgeType, ShareConsumer

bootstrap, name, mode = sys.argv[1:4]
stopped = threading.Event()


def wait_for_end_of_input():
    sys.stdin.read()
    stopped.set()


def verdict(message):
    value = message.value()
    if value == b"reject":
        return AcknowledgeType.REJECT
    if value == b"poison" or (value == b"retry" and message.delivery_count() == 1):
        return AcknowledgeType.RELEASE
    return AcknowledgeType.ACCEPT


def acknowledge(consumer, messages):
    for message in messages:
        consumer.acknowledge(message, verdict(message))
    errors = {key.partition: error for key, error in consumer.commit_sync(100.0).items()}
    for message in messages:
        if errors[message.partition()] is not None:
            print("error", errors[message.partition()])
        elif verdict(message) != AcknowledgeType.RELEASE:
            print("finished", message.partition(), message.offset())


def main():
    threading.Thread(target=wait_for_end_of_input, daemon=True).start()
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": name,
        "share.acknowledgement.mode": mode,
    }
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([name])
        while not stopped.is_set():
            messages = consumer.poll(0.1)
            for it in messages:
                if it.error():
                    raise RuntimeError(it.error())
                print("got", it.partition(), it.offset(), it.delivery_count(), it.value().decode())
            if messages and mode == "explicit":
                acknowledge(consumer, messages)
            sys.stdout.flush()


main()
