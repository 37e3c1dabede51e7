"""Random Avro schemas and JSON documents, and what fastavro decodes for them.

random_payloads.py generate SEED       prints the schema and the documents
random_payloads.py verify SEED FILE    checks the published data: [[document number, bytes], ...]
"""

import io
import json
import math
import random
import struct
import sys
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import fastavro

SCHEMAS = 150
DOCUMENTS_PER_SCHEMA = 12
UNKNOWN = "not-a-field"
# Each is on the edge of some type. A document with one of them may be rejected, but never altered.
INTRUDERS: list[Any] = [
    None, True, [], [None], {}, {UNKNOWN: 1}, "", "A", "12.345", "1e2", "2024-02-29", "12:00:00.0005",
    "2024-02-29T12:00:00", "2024-02-29T12:00:00.000001+05:30", 0, -1, 2**24 + 1, 2**31, 2**53 + 1, 2**63, 2**64 + 1,
    Decimal("0.5"), Decimal("3.000"), Decimal("1e-60"), Decimal("0.123456789"), Decimal("1e400"),
]


@dataclass
class Type:
    schema: Any
    value: Callable[[], Any]
    # What its JSON values look like. A union has one type of each, apart from records.
    looks: set[str]


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.names = 0

    def name(self, prefix: str) -> str:
        self.names += 1
        return f"{prefix}{self.names}"

    def integer(self, bits: int) -> int:
        limit = 2 ** self.random.choice([3, bits // 2, bits])
        return self.random.choice([-limit, limit - 1, self.random.randrange(-limit, limit)])

    def text(self) -> str:
        return "".join(self.random.choices("ab-9 '\"\\\né😀", k=self.random.randrange(5)))

    def fraction(self) -> Any:
        return self.random.choice([self.integer(24), Decimal(self.integer(40) * 10 + 1).scaleb(-self.random.randrange(1, 20))])

    def decimal(self) -> Type:
        precision = self.random.randrange(1, 46)
        scale = self.random.randrange(precision + 1)
        base = self.random.choice([{"type": "bytes"}, {"type": "fixed", "name": self.name("F"), "size": 20}])

        def value() -> Any:
            limit = 10 ** self.random.randrange(precision + 1)
            number = Decimal(f"{self.random.randrange(1 - limit, limit)}e-{scale}")
            return self.random.choice([number, str(number)])

        schema = base | {"logicalType": "decimal", "precision": precision, "scale": scale}
        return Type(schema, value, {"number", "text"})

    def temporal(self) -> Type:
        name = self.random.choice(["date", "time", "timestamp", "local-timestamp"])
        unit = self.random.choice(["millis", "micros"])

        def value() -> str:
            moment = datetime(1900, 1, 1) + timedelta(microseconds=self.random.randrange(6 * 10**15))
            if name == "date":
                return moment.date().isoformat()
            if name == "timestamp":
                moment = moment.replace(tzinfo=timezone(timedelta(minutes=self.random.choice([0, 330, -480]))))
            digits = self.random.choice(["seconds", unit + "econds"])
            return (moment.time() if name == "time" else moment).isoformat(timespec=digits)

        logical = name if name == "date" else f"{name}-{unit}"
        base = "int" if logical in ("date", "time-millis") else "long"
        return Type({"type": base, "logicalType": logical}, value, {"number", "text"})

    def scalar(self) -> Type:
        symbols = ["A", "B", "C"]
        enum = {"type": "enum", "name": self.name("E"), "symbols": symbols}
        return self.random.choice([
            Type("null", lambda: None, {"null"}),
            Type("boolean", lambda: self.random.random() < 0.5, {"boolean"}),
            Type("int", lambda: self.integer(31), {"number"}),
            Type("long", lambda: self.integer(63), {"number"}),
            Type("float", self.fraction, {"number"}),
            Type("double", self.fraction, {"number"}),
            Type("string", self.text, {"text"}),
            Type("bytes", self.text, {"text"}),
            Type({"type": "string", "logicalType": "uuid"}, lambda: str(uuid.UUID(int=self.random.getrandbits(128))), {"text"}),
            Type(enum, lambda: self.random.choice(symbols), {"text"}),
            self.decimal(), self.decimal(), self.temporal(), self.temporal(),
        ])

    def collection(self, depth: int) -> Type:
        item = self.any(depth)
        items = lambda: [item.value() for _ in range(self.random.randrange(4))]
        return self.random.choice([
            Type({"type": "array", "items": item.schema}, items, {"array"}),
            Type({"type": "map", "values": item.schema}, lambda: {self.text(): value for value in items()}, {"map"}),
        ])

    def record(self, depth: int) -> Type:
        """The first field is required, and tells the record from the others of a union."""
        members = [(self.name("f"), self.any(depth)) for _ in range(self.random.randrange(1, 4))]
        fields = [{"name": name, "type": kind.schema} for name, kind in members]
        for field in fields[1:]:
            first = field["type"][0] if isinstance(field["type"], list) else field["type"]
            defaults = {"null": None, "string": "default", "long": 7, "array": []}
            base = first if isinstance(first, str) else first["type"]
            if base in defaults and "logicalType" not in first:
                field["default"] = defaults[base]

        def value() -> dict[str, Any]:
            kept = [pair for pair, field in zip(members, fields) if "default" not in field or self.random.random() < 0.7]
            return {name: kind.value() for name, kind in self.random.sample(kept, len(kept))}

        return Type({"type": "record", "name": self.name("R"), "fields": fields}, value, set())

    def union(self, depth: int) -> Type:
        branches: list[Type] = []
        for kind in [Type("null", lambda: None, {"null"})] + [self.plain(depth) for _ in range(3)]:
            if not any(kind.looks & other.looks for other in branches):
                branches.append(kind)
        self.random.shuffle(branches)
        return Type([kind.schema for kind in branches], lambda: self.random.choice(branches).value(), set())

    def plain(self, depth: int) -> Type:
        if depth == 0 or self.random.random() < 0.5:
            return self.scalar()
        return self.random.choice([self.collection, self.record])(depth - 1)

    def any(self, depth: int) -> Type:
        return self.union(depth) if self.random.random() < 0.3 else self.plain(depth)

    def intrude(self, value: Any) -> Any:
        if not isinstance(value, (dict, list)) or not value or self.random.random() < 0.1:
            return self.random.choice(INTRUDERS)
        key = self.random.choice(list(value) if isinstance(value, dict) else range(len(value)))
        value[key] = self.intrude(value[key])
        return value


def cases(seed: int) -> tuple[list[Any], list[tuple[Any, bool]]]:
    """A union of records, and documents with whether each is known to fit."""
    generator = Generator(seed)
    records = [generator.record(3) for _ in range(SCHEMAS)]
    documents = []
    for record in records:
        for number in range(DOCUMENTS_PER_SCHEMA):
            valid = number % 2 == 0
            documents.append((record.value() if valid else generator.intrude(record.value()), valid))
    return [record.schema for record in records], documents


def dumps(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(key)}:{dumps(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(dumps, value)) + "]"
    return str(value) if isinstance(value, Decimal) else json.dumps(value)


def same_number(written: int | Decimal, decoded: Any) -> bool:
    if isinstance(decoded, float) and written != int(written):
        single = struct.unpack("f", struct.pack("f", float(written)))[0]
        return decoded != 0 and math.isfinite(decoded) and decoded in (float(written), single)
    if isinstance(decoded, (date, time)):
        # A number counts the schema's unit, so only an integer fits.
        return written == int(written)
    return not isinstance(decoded, bool) and written == decoded


def same_text(written: str, decoded: Any) -> bool:
    if isinstance(decoded, datetime):
        return "T" in written and decoded == datetime.fromisoformat(written)
    if isinstance(decoded, (date, time)):
        return decoded == type(decoded).fromisoformat(written)
    if isinstance(decoded, (Decimal, uuid.UUID)):
        return decoded == type(decoded)(written)
    return decoded in (written, written.encode())


def same(written: Any, decoded: Any) -> bool:
    if isinstance(written, dict):
        return (
            isinstance(decoded, dict)
            and all(same(item, decoded[key]) if key in decoded else key == UNKNOWN for key, item in written.items())
            and all(decoded[key] in (None, "default", 7, []) for key in decoded.keys() - written.keys())
        )
    if isinstance(written, list):
        return isinstance(decoded, list) and len(written) == len(decoded) and all(map(same, written, decoded))
    if written is None or isinstance(written, bool):
        return written is decoded
    return same_text(written, decoded) if isinstance(written, str) else same_number(written, decoded)


def verify(seed: int, published: dict[int, list[int]]) -> None:
    schema, documents = cases(seed)
    parsed = fastavro.parse_schema(schema)
    for number, (written, valid) in enumerate(documents):
        if number not in published:
            assert not valid, f"rejected: {dumps(written)}"
            continue
        data = io.BytesIO(bytes(published[number]))
        try:
            decoded = fastavro.schemaless_reader(data, parsed)
        except (OverflowError, ValueError) as error:
            # A count beyond Python's year 9999.
            assert not valid and ("out of range" in str(error) or isinstance(error, OverflowError)), dumps(written)
            continue
        assert not data.read() and same(written, decoded), f"{dumps(written)} became {decoded}"


if __name__ == "__main__":
    if sys.argv[1] == "generate":
        union, all_documents = cases(int(sys.argv[2]))
        print(json.dumps([union, [dumps(document) for document, _ in all_documents]]))
    else:
        verify(int(sys.argv[2]), dict(json.loads(Path(sys.argv[3]).read_text())))
        print("null")
