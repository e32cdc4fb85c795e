"""Quix Streams sums orders by customer, exactly once: Avro through the registry, a repartition
topic, state with a changelog. Its second run has lost its local state, and must restore it."""

import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

from quixstreams import Application, State
from quixstreams.models import SchemaRegistryClientConfig
from quixstreams.models.serializers.avro import AvroDeserializer, AvroSerializer

from services import TIME_LIMIT_S, Broker, broker, expect

ORDERS_PER_RUN = 60
AMOUNT = {
    "type": "record",
    "name": "Amount",
    "fields": [{"name": "customer", "type": "string"}, {"name": "cents", "type": "long"}],
}


def add(order: dict[str, Any], state: State) -> dict[str, Any]:
    total = state.get("total", 0) + order["cents"]
    state.set("total", total)
    return {"customer": order["customer"], "cents": total}


def run(ottla: Broker, state: Path, orders: list[dict[str, Any]]) -> None:
    app = Application(
        ottla.address,
        consumer_group="totals",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        commit_interval=0.5,
        state_dir=state,
        loglevel="WARNING",
    )
    registry = SchemaRegistryClientConfig(url=ottla.registry)
    source, totals = (
        app.topic(
            name,
            value_serializer=AvroSerializer(AMOUNT, schema_registry_client_config=registry),
            value_deserializer=AvroDeserializer(schema_registry_client_config=registry),
        )
        for name in ("orders", "totals")
    )
    with app.get_producer() as producer:
        for number, order in enumerate(orders):
            message = source.serialize(key=str(number), value=order)
            producer.produce(source.name, key=message.key, value=message.value)
    app.dataframe(source).group_by("customer").apply(add, stateful=True).to_topic(totals)
    app.run(count=len(orders), timeout=TIME_LIMIT_S)


def main() -> None:
    with tempfile.TemporaryDirectory() as name, broker(Path(name)) as ottla:
        ottla.ottla("topic", "create", "orders", "-p", "3")
        wanted: Counter[str] = Counter()
        for turn in (1, 2):
            orders: list[dict[str, Any]] = [
                {"customer": f"c{number % 7}", "cents": turn * 100 + number}
                for number in range(ORDERS_PER_RUN)
            ]
            for order in orders:
                wanted[order["customer"]] += order["cents"]
            run(ottla, Path(name) / f"state-{turn}", orders)
            totals = [record["value"] for record in ottla.records("totals")]
            expect("results", len(totals), turn * ORDERS_PER_RUN)
            expect("totals", {one["customer"]: one["cents"] for one in totals}, dict(wanted))
    print("Quix Streams: passed")


if __name__ == "__main__":
    main()
