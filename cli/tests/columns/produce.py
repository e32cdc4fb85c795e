"""Writes the samples to the topics avro, proto and json with Confluent's serializers."""

import base64
import json
import os
from typing import Any
from urllib.request import urlopen

import samples
from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry import header_schema_id_serializer as in_header
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

URL = "http://" + os.environ["HTTP"].removeprefix("http://") + "/schema-registry"
registry = SchemaRegistryClient({"url": URL})
producer = Producer({"bootstrap.servers": os.environ["OTTLA_BOOTSTRAP"]})


def send(topic: str, key: bytes, serializer: Any, value: Any) -> None:
    context = SerializationContext(topic, MessageField.VALUE, [("trace", b"t1")])
    encoded = serializer(value, context)
    producer.produce(topic, encoded, key, headers=context.headers, timestamp=1000)


def visit_class() -> Any:
    """Compiles the message with the registry, so that the test needs no protoc."""
    number = registry.register_schema("source", Schema(samples.PROTO, "PROTOBUF"))
    with urlopen(f"{URL}/schemas/ids/{number}?format=serialized") as response:
        encoded = base64.b64decode(json.load(response)["schema"])
    file = descriptor_pb2.FileDescriptorProto.FromString(encoded)
    file.name = "visit.proto"
    pool = descriptor_pool.Default()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Visit"))


keys = AvroSerializer(registry, json.dumps(samples.AVRO_KEY))
old, new = (AvroSerializer(registry, json.dumps(it)) for it in (samples.AVRO_OLD, samples.AVRO_NEW))
producer.produce("avro", b"garbage", b"stray")
for n, row in enumerate(samples.AVRO_ROWS):
    key = keys({"n": n}, SerializationContext("avro", MessageField.KEY))
    send("avro", key, new if "note" in row else old, {**row, "id": row["id"] and row["id"].bytes})

Visit = visit_class()
for n, row in enumerate(samples.PROTO_ROWS):
    settings = {"schema.id.serializer": in_header} if n == 0 else {}
    send("proto", b"k%d" % n, ProtobufSerializer(Visit, registry, settings), Visit(**row))

for n, row in enumerate(samples.JSON_VALUES):
    send("json", b"k%d" % n, JSONSerializer(json.dumps(samples.JSON_SCHEMA), registry), row)
assert producer.flush(60) == 0
