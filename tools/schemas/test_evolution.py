"""Schemas evolve under mirrors that are killed, while old and new producers write side by side."""

import itertools
import os
import random
import time

from confluent_kafka.schema_registry import SchemaRegistryClient

from formats import CODECS
from rig import TARGETS, Rig
from versions import SYMBOLS, Field, History

SEED = int(os.environ.get("HIGHWATER_SEED", "1"))
STEPS = int(os.environ.get("HIGHWATER_STEPS", "3"))


def comparable(value):
    """Bytes as their text, also in PostgreSQL's JSON, and numbers by their values."""
    if isinstance(value, list):
        return [comparable(part) for part in value]
    if isinstance(value, str) and value.startswith("\\x"):
        value = bytes.fromhex(value[2:])
    if isinstance(value, str) and value and len(value) % 2 == 0 and value[:4] in ("745c", "6e6f"):
        value = bytes.fromhex(value)
    return value.decode() if isinstance(value, bytes) else value


def cell(row, own):
    """A nested field keeps its values under the name that it had when they were copied."""
    values = [row[name] for name in reversed(own.names) if row.get(name) is not None]
    return comparable(values[0]) if values else None


def with_zeros(resolved, fields, written, written_fields):
    """Protobuf does not send a zero, so its library takes one for unset once the field is optional. The writer's version knows better."""
    before = {own.number: own for own in written_fields}
    for own in (own for own in fields if own.number in before):
        value = written.get(before[own.number].name)
        if own.fields:
            with_zeros(resolved[own.name], own.fields, value, before[own.number].fields)
        elif resolved.get(own.name) is None and (not value or value == f"{SYMBOLS[0]}{own.number}"):
            resolved[own.name] = value
    return resolved


class Evolution(Rig):
    def evolve(self, form):
        print(f"HIGHWATER_SEED={SEED}")
        chance, registry = random.Random(f"{SEED} {form}"), SchemaRegistryClient({"url": self.registry})
        topics = {table: f"{self.name}.{table}" for table in ("early", "late")}
        histories = {table: History(form, chance) for table in topics}
        codecs = {table: [] for table in topics}
        written = {table: {} for table in topics}
        identities = itertools.count(1)

        def write(table, versions):
            for codec in versions:
                rows = [histories[table].row(codec.version, next(identities)) for _ in range(5)]
                records = [codec.write(topics[table], row) for row in rows]
                self.produce(topics[table], *((str(row["id"]).encode(), record) for row, record in zip(rows, records)))
                written[table].update({row["id"]: (codec, record) for row, record in zip(rows, records)})

        def release(table):
            if codecs[table]:
                histories[table].evolve()
            else:
                self.create(topics[table], 2)
            codecs[table].append(CODECS[form](histories[table].versions[-1], registry))
            write(table, codecs[table][::-1][:3])
            if form == "avro":
                registry.set_compatibility(f"{topics[table]}-value", "BACKWARD")

        def wait_for_rows():
            for target, table in itertools.product(TARGETS, filter(written.get, topics)):
                self.wait_for(lambda: self.assertEqual(sorted(row["id"] for row in self.read(target, table)), sorted(written[table])))  # noqa: B023

        definition = self.mirrors(
            f"'topic-pattern' = '{self.name}[.](?<table>.*)', 'format' = '{form}', 'schema.registry.url' = '{self.registry}'"
        )
        release("early")
        self.start(definition, "--workers", "2")
        for step in range(STEPS):
            if step % 2 == 0:
                wait_for_rows()
            for table in topics:
                release(table)
            time.sleep(chance.uniform(0, 3))
            if step % 3 == 1:
                self.kill()
                self.start(definition, *chance.choice([(), ("--processes", "2")]))
        wait_for_rows()

        # From here on, the copies have the newest columns, and old records get their defaults.
        first_resolved = next(identities)
        for table in topics:
            write(table, codecs[table])
        wait_for_rows()
        for target, table in itertools.product(TARGETS, topics):
            newest = codecs[table][-1]
            for row in self.read(target, table):
                codec, record = written[table][row["id"]]
                place = f"{target} {table}: {row}, written as {codec.read(record, codec)}"
                self.compare(row, codec.read(record, codec), codec.version, cell, place)
                if row["id"] > first_resolved:
                    resolved = with_zeros(newest.read(record, codec), newest.version, codec.read(record, codec), codec.version)
                    self.compare(row, resolved, newest.version, lambda row, own: comparable(row.get(own.name)), place)

    def compare(self, row, expected, fields, read, place):
        for own in fields:
            if own.fields:
                self.compare(row[own.name], expected[own.name], own.fields, read, place)
            else:
                names = [name for name in row if name.rstrip("x") == own.names[0]]
                found = read(row, type(own)(own.number, sorted({*names, own.name}) if read is cell else own.names, own.kind))
                wanted = comparable(expected.get(own.name))
                # a version in which a field is optional has no default for it
                if not (read is cell and found is None and not wanted):
                    self.assertEqual(found, wanted, f"{own.name} in {place}")

    def test_an_inferred_column_is_widened_with_its_field_outside_a_mirror(self):
        def copy(kind, number):
            self.produce(self.name, (None, CODECS["avro"]([Field(1, ["n"], kind)], registry).write(self.name, {"n": number})))
            self.wait_for(lambda: self.assertIn(f'{{"n":{number}}}', self.log()))

        registry = SchemaRegistryClient({"url": self.registry})
        self.create(self.name)
        self.produce(self.name, (None, CODECS["avro"]([Field(1, ["n"], "int")], registry).write(self.name, {"n": 0})))
        source = self.kafka(f"'topic' = '{self.name}', 'format' = 'avro', 'schema.registry.url' = '{self.registry}'")
        self.start(
            f"CREATE TABLE t WITH ({source}); CREATE TABLE o WITH ('connector' = 'print', 'print.format' = 'json') AS SELECT * FROM t;"
        )
        copy("int", 1)
        copy("long", 2**40)

    def test_avro(self):
        self.evolve("avro")

    def test_protobuf(self):
        self.evolve("protobuf")

    def test_json_schema(self):
        self.evolve("json")
