"""Makes the fixtures in tests/suite/formats/foreign_confluent with Confluent's serializers and Amazon's signer for MSK.

    tools/foreign/confluent.py HIGHWATER BROKER REGISTRY

Run it in the repository's root. BROKER is the address of an empty `highwater dev broker`, and
REGISTRY what `tools/kafka/registry.sh start` prints.
Nothing else is contacted: the keys of AWS are made up, and signing needs no network.
"""

import base64
import importlib
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
import uuid
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest import mock

import attrs
from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
from botocore.credentials import CredentialProvider, Credentials
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from grpc_tools import protoc

FOLDER = Path("tests/suite/formats/foreign_confluent")
BY_TOPIC = {"subject.name.strategy.type": "TOPIC"}

# a serializer, the deserializer that must read its bytes, and the value
Part = tuple[Callable[..., Any], Callable[..., Any], Any]


def guid_of(schema_id: int) -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_OID, str(schema_id)))


class Registry(SchemaRegistryClient):
    """Notes the ids that are registered, and gives each a GUID, which Apicurio does not."""

    def __init__(self, url: str) -> None:
        super().__init__({"url": url})
        self.url = url
        self.ids: dict[str, int] = {}

    def register_schema_full_response(self, *arguments: Any, **named: Any) -> Any:
        found: Any = super().register_schema_full_response(*arguments, **named)
        self.ids[guid_of(found.schema_id)] = found.schema_id
        return attrs.evolve(found, guid=guid_of(found.schema_id))

    def get_schema_by_guid(self, guid: str, fmt: str | None = None) -> Any:
        return self.get_schema(self.ids[guid], fmt=fmt)

    def response(self, schema_id: int) -> Any:
        with urllib.request.urlopen(f"{self.url}/schemas/ids/{schema_id}") as response:
            return json.load(response)


def compile_events() -> Any:
    with tempfile.TemporaryDirectory() as folder:
        assert protoc.main(["protoc", f"-I{FOLDER}", f"--python_out={folder}", "events.proto"]) == 0
        sys.path.append(folder)
        return importlib.import_module("events_pb2")


def serialize(topic: str, key: Part | None, value: Part | None) -> dict[str, Any]:
    headers: list[Any] = []
    record: dict[str, Any] = {}
    for field, part in [(MessageField.KEY, key), (MessageField.VALUE, value)]:
        if part:
            write, read, given = part
            context = SerializationContext(topic, field, headers)
            encoded = write(given, context)
            assert read(encoded, context) == given, (topic, given)
            record[field.value] = encoded.hex()
    return record | {"headers": {name: header.hex() for name, header in headers}}


def record_of(name: str, **fields: Any) -> dict[str, Any]:
    namespace, _, short = name.rpartition(".")
    listed = [{"name": field, "type": kind} for field, kind in fields.items()]
    return {"type": "record", "name": short, "fields": listed} | ({"namespace": namespace} if namespace else {})


def debezium_avro() -> tuple[dict[str, Any], dict[str, Any]]:
    """The schema of a change as Connect's AvroConverter has it, and a row."""

    def time(kind: str, name: str) -> dict[str, Any]:
        return {"type": kind, "connect.version": 1, "connect.name": f"io.debezium.time.{name}"}

    variable = "io.debezium.data.VariableScaleDecimal"
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 64, "scale": 2, "connect.parameters": {"scale": "2"}}
    row = record_of(
        "Value",
        id="int",
        day=time("int", "Date"),
        millis=time("long", "Timestamp"),
        micros=["null", time("long", "MicroTimestamp")],
        nanos=time("long", "NanoTimestamp"),
        zoned=time("string", "ZonedTimestamp"),
        opens=time("int", "Time"),
        closes=time("long", "NanoTime"),
        days={"type": "array", "items": ["null", time("int", "Date")]},
        price=decimal | {"connect.name": "org.apache.kafka.connect.data.Decimal"},
        rate=["null", record_of(variable, scale="int", value="bytes") | {"connect.name": variable}],
        share=["null", variable],
        body=["null", "string"],
    )
    values = {"id": 1, "day": 20454, "millis": 1767261600123, "micros": 1767261600123456, "nanos": 1767261600123456000}
    others = {"zoned": "2026-01-01T11:00:00.5+01:00", "opens": 3600500, "closes": 7200000001000, "days": [1, None]}
    numbers = {"price": Decimal("12.34"), "rate": {"scale": 3, "value": b"\xfb\x2e"}, "share": None, "body": "long text"}
    return record_of("shop.Envelope", before=["null", row], after=["null", "Value"], op="string"), values | others | numbers


def debezium_json() -> dict[str, Any]:
    """The schema of a change as Connect's JsonSchemaConverter has it."""
    at = {"type": "integer", "title": "io.debezium.time.Timestamp", "connect.type": "int64"}
    row = {"oneOf": [{"type": "null"}, {"type": "object", "properties": {"id": {"type": "integer"}, "at": at}}]}
    return {"type": "object", "title": "Envelope", "properties": {"before": row, "after": row, "op": {"type": "string"}}}


def make_topics(registry: Registry, events: Any, place: str) -> dict[str, list[dict[str, Any]]]:
    """Records of each kind, with their schema ids in `place`: `prefix` or `header`."""
    settings: dict[str, Any] = BY_TOPIC | ({"schema.id.serializer": header_schema_id_serializer} if place == "header" else {})

    def avro(schema: Any, value: Any) -> Part:
        return AvroSerializer(registry, json.dumps(schema), conf=settings), AvroDeserializer(registry, conf=BY_TOPIC), value

    def text(schema: Any, value: Any) -> Part:
        writer = JSONSerializer(json.dumps(schema | {"$schema": "http://json-schema.org/draft-07/schema#"}), registry, conf=settings)
        return writer, JSONDeserializer(None, schema_registry_client=registry, conf=BY_TOPIC), value

    def protobuf(value: Any) -> Part:
        return ProtobufSerializer(type(value), registry, settings), ProtobufDeserializer(type(value), BY_TOPIC), value

    def upserts(
        encode: Callable[[Any, Any], Part], key_schema: Any, schema: Any, first: Any, second: Any
    ) -> list[tuple[Part | None, Part | None]]:
        rows = [(encode(key_schema, key), encode(schema, {"id": key, "n": n})) for key, n in [(first, 1), (second, 2)]]
        return [*rows, (encode(key_schema, first), None)]

    envelope, row = debezium_avro()
    unchanged = row | {"micros": None, "share": {"scale": 0, "value": b"\x07"}, "body": "__debezium_unavailable_value"}
    lines = record_of(
        "shop.Envelope",
        before=["null", record_of("Line", id="int", line="int", n="int")],
        after=["null", "Line"],
        op="string",
        source=record_of("io.debezium.connector.postgresql.Source", connector="string"),
    )
    source = {"connector": "postgresql"}
    messages = [events.Created(id=1), events.Paid(id=2, amount=5), events.Paid.Refund(id=3, amount=4), events.Created(id=4)]
    # the deserializers refuse fewer than 6 bytes, also if the id is in a header
    topics: dict[str, list[tuple[Part | None, Part | None]]] = {
        "avro-string-key": upserts(avro, "string", record_of("ByText", id="string", n="int"), "gone for good", "stays"),
        "avro-long-key": upserts(avro, "long", record_of("ByNumber", id="long", n="int"), -(1 << 41), 1 << 40),
        "json": upserts(text, {"type": "string", "title": "Key"}, {"type": "object", "title": "Item"}, "gone for good", "bleibt ä"),
        "protobuf": [(None, protobuf(message)) for message in messages],
        "debezium-avro": [
            (None, avro(envelope, {"before": None, "after": row, "op": "c"})),
            (None, avro(envelope, {"before": row, "after": unchanged, "op": "u"})),
        ],
        "debezium-avro-keys": [
            (None, avro(lines, {"before": None, "after": {"id": 1, "line": 2, "n": 5}, "op": "c", "source": source})),
            (None, avro(lines, {"before": {"id": 1, "line": 2, "n": 0}, "after": None, "op": "d", "source": source})),
        ],
        "debezium-json": [(None, text(debezium_json(), {"before": None, "after": {"id": 1, "at": 1767261600123}, "op": "c"}))],
    }
    return {f"{name}-{place}": [serialize(name, key, value) for key, value in records] for name, records in topics.items()}


def make_read(registry: Registry, events: Any) -> dict[str, Any]:
    """What Highwater must read: records by topic, and the registry's responses by path."""
    topics = make_topics(registry, events, "prefix") | make_topics(registry, events, "header")
    responses = {f"/schemas/ids/{schema_id}": registry.response(schema_id) for schema_id in registry.ids.values()}
    return topics | responses | {f"/schemas/guids/{guid}": f"/schemas/ids/{schema_id}" for guid, schema_id in registry.ids.items()}


def make_written(program: str, broker: str, registry: Registry, events: Any) -> dict[str, Any]:
    """What Highwater writes, by subject, once Confluent's deserializers have read it as intended."""
    with tempfile.NamedTemporaryFile("w", suffix=".sql") as sql:
        sql.write((FOLDER / "write.sql").read_text().replace("'BROKER'", f"'{broker}'").replace("'REGISTRY'", f"'{registry.url}'"))
        sql.flush()
        subprocess.run([program, "run", "--log", "warn", sql.name], check=True)
    avro = AvroDeserializer(registry, conf=BY_TOPIC)
    row = {"id": 1, "name": None, "price": 12.34, "day": "2026-01-02", "tags": ["a"], "place": {"x": 7, "y": True}}
    parts: list[tuple[str, MessageField, Callable[..., Any], Any]] = [
        ("written-json", MessageField.VALUE, JSONDeserializer(None, schema_registry_client=registry, conf=BY_TOPIC), row),
        ("written-avro", MessageField.KEY, avro, "a"),
        ("written-avro", MessageField.VALUE, avro, {"id": "a", "n": 5}),
        ("written-protobuf", MessageField.VALUE, ProtobufDeserializer(events.Paid.Refund, BY_TOPIC), events.Paid.Refund(id=3, amount=9)),
    ]
    written = {}
    for topic, field, read, expected in parts:
        consumer = Consumer({"bootstrap.servers": broker, "group.id": "fixtures", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, 0)])
        record: Any = consumer.poll(20)
        consumer.close()
        encoded = record.key() if field == MessageField.KEY else record.value()
        assert read(encoded, SerializationContext(topic, field)) == expected, topic
        schema = registry.response(int.from_bytes(encoded[1:5]))
        written[f"{topic}-{field.value}"] = {"body": encoded[5:].hex(), "schema": schema["schema"], "schemaType": schema.get("schemaType")}
    return written


class MadeUp(CredentialProvider):
    def __init__(self, credentials: Credentials) -> None:
        self.credentials = credentials

    def load(self) -> Credentials:
        return self.credentials


def make_tokens() -> dict[str, Any]:
    """The URLs in the signer's tokens, by region. Their time is in the future, because librdkafka refuses a token that has expired."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    now = datetime(2090, 1, 2, 3, 4, 5, tzinfo=UTC)
    tokens = {}
    for region, session in [("eu-west-1", None), ("cn-north-1", "made/up+token== ~_.-")]:
        credentials = Credentials("MADEUPKEY", "made/up+secret", session)
        with mock.patch("botocore.auth.get_current_datetime", return_value=now):
            token, _ = MSKAuthTokenProvider.generate_auth_token_from_credentials_provider(region, MadeUp(credentials))
        url = base64.urlsafe_b64decode(token + "==").decode()
        keys = {"access-key": credentials.access_key, "secret-key": credentials.secret_key} | (
            {"session-token": session} if session else {}
        )
        tokens[region] = {"seconds": int(now.timestamp()), "options": keys, "url": url}
    return tokens


def save(name: str, entries: dict[str, Any]) -> None:
    lines = (f"{json.dumps(key)}: {json.dumps(value, separators=(',', ':'))}" for key, value in entries.items())
    (FOLDER / name).write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main(program: str, broker: str, url: str) -> None:
    registry = Registry(url)
    events = compile_events()
    save("msk.json", make_tokens())
    save("read.json", make_read(registry, events))
    save("written.json", make_written(program, broker, registry, events))


if __name__ == "__main__":
    main(*sys.argv[1:])
