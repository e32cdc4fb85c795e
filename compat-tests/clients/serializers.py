"""confluent-kafka's serializers: `serializers.py BOOTSTRAP REGISTRY DESCRIPTORS write|read|evolve`.

Run in the folder of the schemas. `write` puts an order in the client's name into the topics avro,
json and protobuf; `read` prints whose orders they have.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka import schema_registry as sr
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format, message_factory

bootstrap, url, descriptors, task = sys.argv[1:]
registry = sr.SchemaRegistryClient({"url": url})
producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "zstd"})
files = descriptor_pb2.FileDescriptorSet.FromString(Path(descriptors).read_bytes()).file
messages = message_factory.GetMessages(files)
Order = messages["shop.Order"]


def send(topic: str, serializer: Any, value: Any) -> KafkaError | None:
    headers: list[tuple[str, bytes]] = []
    fate: list[KafkaError | None] = []
    data = serializer(value, SerializationContext(topic, MessageField.VALUE, headers))
    producer.produce(topic, data, headers=headers, on_delivery=lambda error, _: fate.append(error))
    producer.flush()
    return fate[0]


def values(topic: str, deserializer: Any) -> Iterator[Any]:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "readers"})
    place = TopicPartition(topic, 0, 0)
    count = consumer.get_watermark_offsets(place)[1]
    consumer.assign([place])
    records: list[Message] = consumer.consume(count, 30)
    consumer.close()
    for one in records:
        context = SerializationContext(topic, MessageField.VALUE, one.headers())
        yield deserializer(one.value(), context)


def order_schema(kind: str, ending: str, name: str) -> sr.Schema:
    subject = f"customer.{ending}"
    registry.register_schema(subject, sr.Schema(Path(subject).read_text(), kind))
    references = [sr.SchemaReference(name, subject, 1)]
    return sr.Schema(Path(f"order.{ending}").read_text(), kind, references)


def write() -> None:
    order = {"id": 7, "customer": {"name": "python"}}
    avro = AvroSerializer(registry, order_schema("AVRO", "avsc", "shop.Customer"))
    as_json = JSONSerializer(order_schema("JSON", "json", "customer.json"), registry)
    protobuf = ProtobufSerializer(Order, registry)
    assert send("avro", avro, order) is None
    assert send("json", as_json, order) is None
    assert send("protobuf", protobuf, json_format.ParseDict(order, Order())) is None


def read() -> None:
    readers = {"avro": AvroDeserializer(registry)}
    readers["json"] = JSONDeserializer(None, schema_registry_client=registry)
    for topic, reader in readers.items():
        print(topic, *(order["customer"]["name"] for order in values(topic, reader)))
    orders = values("protobuf", ProtobufDeserializer(Order, {}, registry))
    print("protobuf", *(order.customer.name for order in orders))


def evolve() -> None:
    def user(*more: dict[str, Any]) -> str:
        fields = [{"name": "name", "type": "string"}, *more]
        return json.dumps({"type": "record", "name": "User", "fields": fields})

    old, new = user(), user({"name": "age", "type": "int", "default": -1})
    ann, ben = {"name": "ann"}, {"name": "benedict", "age": 30}
    in_header = {"schema.id.serializer": sr.header_schema_id_serializer}
    latest = {"auto.register.schemas": False, "use.latest.version": True}
    assert send("users", AvroSerializer(registry, old), ann) is None
    assert send("users", AvroSerializer(registry, new, conf=in_header), ben) is None
    assert send("users", AvroSerializer(registry, None, conf=latest), ben) is None
    stranger = sr.SchemaRegistryClient({"url": url})
    assert list(values("users", AvroDeserializer(stranger, new))) == [ann | {"age": -1}, ben, ben]
    assert list(values("users", AvroDeserializer(stranger, old)))[1] == {"name": ben["name"]}
    try:
        send("users", AvroSerializer(registry, user({"name": "mail", "type": "string"})), ann)
        raise AssertionError("a field without a default was taken")
    except sr.SchemaRegistryError as error:
        assert error.http_status_code == 409 and "mail" in error.error_message, error

    of_users = registry.get_latest_version("users-value").schema_id.to_bytes(5, "big")
    for data in (b"plain", (9999).to_bytes(5, "big"), of_users):
        refusal = send("avro", lambda value, _: value, data)
        assert refusal is not None and refusal.code() == KafkaError.INVALID_RECORD, refusal

    line = messages["shop.Refund"].Line(why="late", at={"seconds": 60})
    assert send("refunds", ProtobufSerializer(type(line), registry), line) is None
    assert list(values("refunds", ProtobufDeserializer(type(line), {}, stranger))) == [line]


{"write": write, "read": read, "evolve": evolve}[task]()
