"""Sinks write with the schemas that the owners of their topics have registered, and Confluent's deserializers read the records."""

import json

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer

from formats import BY_TOPIC, Protobuf, context
from rig import Rig
from versions import Field


class Sinks(Rig):
    def setUp(self):
        super().setUp()
        self.client = SchemaRegistryClient({"url": self.registry})
        self.subject = f"{self.name}-value"
        self.create(self.name)

    def write(self, columns, row, options):
        options = self.kafka(f"'topic' = '{self.name}', 'schema.registry.url' = '{self.registry}', {options}")
        return self.run_once(f"CREATE TABLE t ({columns}) WITH ({options}); INSERT INTO t SELECT {row};")

    def written(self, columns, row, options):
        code, said = self.write(columns, row, options)
        self.assertEqual(code, 0, said)
        consumer = Consumer({"bootstrap.servers": self.brokers, "group.id": "test"})
        self.addCleanup(consumer.close)
        consumer.assign([TopicPartition(self.name, 0, 0)])
        return consumer.poll(30).value()

    def test_keys_without_a_registry_get_a_warning(self):
        options = "'format' = 'avro', 'key.format' = 'avro', 'key.fields' = 'id', 'schema.registry.auto-register' = 'true'"
        code, said = self.write("id BIGINT", "7", options)
        self.assertTrue(code == 0 and "key.schema.registry.url" in said, said)

    def test_avro_with_a_reference_an_enum_and_a_default(self):
        address = {"type": "record", "name": "geo.Address", "fields": [{"name": "city", "type": "string"}]}
        self.client.register_schema(f"{self.name}-address", Schema(json.dumps(address), "AVRO"))
        fields = [
            {"name": "status", "type": {"type": "enum", "name": "Status", "symbols": ["NEW", "PAID"]}},
            {"name": "orderId", "type": "long"},
            {"name": "ship", "type": "geo.Address"},
            {"name": "currency", "type": "string", "default": "EUR"},
        ]
        order = json.dumps({"type": "record", "name": "shop.Order", "fields": fields})
        self.client.register_schema(self.subject, Schema(order, "AVRO", [SchemaReference("geo.Address", f"{self.name}-address", 1)]))

        code, said = self.write("orderId BIGINT, colour STRING", "7, 'red'", "'format' = 'avro'")
        self.assertTrue(code and "do not fit" in said and "colour" in said, said)
        record = self.written("orderId INT, status STRING, ship ROW<city STRING>", "7, 'PAID', ROW('Ulm')", "'format' = 'avro'")
        read = AvroDeserializer(self.client, conf=dict(BY_TOPIC))(record, context(self.name))
        self.assertEqual(read, {"status": "PAID", "orderId": 7, "ship": {"city": "Ulm"}, "currency": "EUR"})
        self.assertEqual(self.client.get_versions(self.subject), [1])

    def test_json_schema_with_its_names_and_without_nulls(self):
        properties = {"orderId": {"type": "integer"}, "note": {"type": "string"}, "at": {"type": "string", "format": "date-time"}}
        schema = {"title": "Order", "type": "object", "properties": properties, "required": ["orderId"], "additionalProperties": False}
        self.client.register_schema(self.subject, Schema(json.dumps(schema), "JSON"))

        for columns, row, reason in [
            ("note STRING", "'a'", "is required"),
            ("orderid STRING", "'a'", "is STRING"),
            ("orderid INT", "NULL", "is NULL"),
        ]:
            code, said = self.write(columns, row, "'format' = 'json'")
            self.assertTrue(code and reason in said, said)
        record = self.written("orderid INT, note STRING, at TIMESTAMP_LTZ(3)", "7, NULL, to_timestamp_ltz(0, 3)", "'format' = 'json'")
        read = JSONDeserializer(json.dumps(schema), schema_registry_client=self.client, conf=dict(BY_TOPIC))(record, context(self.name))
        self.assertEqual((read["orderId"], read["at"][:19], len(read)), (7, "1970-01-01T00:00:00", 2))

    def test_protobuf_with_its_numbers(self):
        owner = Protobuf([Field(9, ["id"], "long"), Field(4, ["note"], "string")], self.client)
        owner.write(self.name, {"id": 0, "note": ""})
        record = self.written("note STRING, id BIGINT", "'a', 7", "'format' = 'protobuf'")
        self.assertEqual(owner.read(record, owner), {"id": 7, "note": "a"})

    def test_protobuf_registers_its_imports(self):
        (self.folder / f"{self.name}.proto").write_text('syntax = "proto3"; package geo; message Address { string city = 1; }')
        order = f'syntax = "proto3"; import "{self.name}.proto"; message Order {{ geo.Address ship = 1; }}'
        (self.folder / "order.proto").write_text(order)
        options = "'format' = 'protobuf', 'protobuf.descriptor' = 'order.proto', 'schema.registry.auto-register' = 'true'"
        self.assertEqual(self.written("ship ROW<city STRING>", "ROW('Ulm')", options)[5:], b"\0\n\5\n\3Ulm")
        references = self.client.get_latest_version(self.subject).schema.references
        self.assertEqual([(own.name, own.version) for own in references], [(f"{self.name}.proto", 1)])
