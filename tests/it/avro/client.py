"""Confluent's Python client: client.py read|write REGISTRY_URL JSON."""

import json
import sys
from decimal import Decimal
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

OPTIONS = {"subject.name.strategy.type": "TOPIC"}


def read(registry: SchemaRegistryClient, records: list[Any]) -> list[list[object]]:
    deserialize = AvroDeserializer(registry, conf=OPTIONS)
    return [
        [
            None if data is None else deserialize(bytes(data), SerializationContext(topic, side))
            for side, data in (("key", key), ("value", value))
        ]
        for topic, key, value in records
    ]


def write(registry: SchemaRegistryClient, request: dict[str, Any]) -> None:
    """A part is [schema, value], or [null, raw bytes]."""
    topic = request["topic"]

    def serialize(side: str, schema: object, value: Any) -> bytes | None:
        if schema is None:
            return bytes(value)
        return AvroSerializer(registry, json.dumps(schema), conf=OPTIONS)(value, SerializationContext(topic, side))

    producer = Producer({"bootstrap.servers": request["bootstrap"], "enable.idempotence": True})
    for key, value in request["records"]:
        producer.produce(topic, key=serialize("key", *key), value=serialize("value", *value))
    assert producer.flush(60) == 0


def typed(members: dict[str, Any]) -> object:
    if "$bytes" in members:
        return members["$bytes"].encode()
    return Decimal(members["$decimal"]) if "$decimal" in members else members


if __name__ == "__main__":
    action, url, text = sys.argv[1:]
    run = read if action == "read" else write
    print(json.dumps(run(SchemaRegistryClient({"url": url}), json.loads(text, object_hook=typed)), default=str))
