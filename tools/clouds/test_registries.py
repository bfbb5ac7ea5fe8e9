"""Registries as they are rented: with OAuth, with a client certificate, and AWS Glue's. amazon_serde.py makes glue.json."""

import json
import re
import ssl
import time
from pathlib import Path

import registry
from glue import Glue
from rig import KafkaRig, snippet
from tokens import CLIENT_ID, CLIENT_SECRET
from web import serve

PAGE = "reference/formats/schema-registry.md"
FORMATS = ("avro", "json", "protobuf")
BOUNDED = "'scan.bounded.mode' = 'latest-offset'"


def printed(query):
    return f"CREATE TABLE o WITH ('connector' = 'print', 'print.format' = 'json') AS {query};"


class RegistryRig(KafkaRig):
    def table(self, topic, columns, *options):
        place = f"'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{self.broker}'"
        return f"CREATE TABLE t {columns} WITH ({', '.join([place, *options])});"


class Logins(RegistryRig):
    def orders(self, *options):
        return self.table("orders", "(id BIGINT)", "'format' = 'avro'", *options) + printed("SELECT id FROM t")

    def test_the_token_for_a_registry_is_renewed(self):
        used = set()
        self.tokens.lifetime = 4
        self.environment |= {"REGISTRY_URL": serve(registry.with_oauth(self.tokens, used), self.tls()), "REGISTRY_ID": registry.CLUSTER}
        self.environment |= {"TOKEN_URL": self.oauth, "CLIENT_ID": CLIENT_ID, "CLIENT_SECRET": CLIENT_SECRET, "POOL_ID": registry.POOL}
        self.produce("orders", registry.record(1, 0))
        text = self.orders(snippet(PAGE, "OAuth"))
        self.assertIn("identity-pool", self.check(text, POOL_ID="pool-other")[0]["failures"])
        self.assertIn("invalid_client", self.check(text, CLIENT_SECRET="wrong")[0]["failures"])

        run = self.start("run", "pipeline.sql")
        for number in range(1, 5):
            # only a new schema needs the registry
            self.produce("orders", registry.record(1 + number, number))
            self.wait_until(lambda number=number: f'"id":{number}' in self.log(), run)
            time.sleep(self.tokens.lifetime * 0.6)
        self.assertGreater(len(used), 3)

    def test_a_registry_takes_a_client_certificate(self):
        tls = self.tls()
        tls.verify_mode = ssl.CERT_REQUIRED
        tls.load_verify_locations(self.folder / "authority.pem")
        url = f"'schema.registry.url' = '{serve(registry.answer, tls)}'"
        self.produce("orders", registry.record(1, 7))
        self.assertIn("schema.registry.certificate.pem", self.check(self.orders(url))[0]["failures"])
        certificate = "'schema.registry.certificate.pem' = '${file:client.pem}', 'schema.registry.key.pem' = '${file:client.key}'"
        self.assertIn('{"id":7}', self.run_sql(self.orders(url, certificate, BOUNDED))[1])


class GlueRig(RegistryRig):
    def setUp(self):
        super().setUp()
        self.glue = Glue(self.aws)
        self.url = serve(self.glue.answer)
        self.environment |= self.aws.user("ann").variables() | {"AWS_REGION": self.aws.region, "AWS_ENDPOINT_URL_GLUE": self.url}

    def in_glue(self, topic, data_format, columns, *options):
        return self.table(topic, columns, snippet(PAGE, "AWS Glue").replace("'avro'", f"'{data_format}'"), *options)

    def insert(self, data_format, columns="(id BIGINT, item STRING)", values="3, 'coffee'", registers="true"):
        options = ["'topic.create' = 'true'", f"'schema.registry.auto-register' = '{registers}'"]
        return self.in_glue(f"new-{data_format}", data_format, columns, *options) + f"INSERT INTO t VALUES ({values});"

    def write_orders(self):
        for data_format in FORMATS:
            code, said = self.run_sql(self.insert(data_format))
            self.assertEqual(code, 0, said)
        return {data_format: self.consume(f"new-{data_format}")[0].hex() for data_format in FORMATS}


class GlueRegistry(GlueRig):
    def setUp(self):
        super().setUp()
        self.fixture = json.loads(Path(__file__).with_name("glue.json").read_text())

    def read(self, data_format, columns, *options):
        said = self.run_sql(self.in_glue(data_format, data_format, columns, BOUNDED, *options) + printed("SELECT id, item FROM t"))[1]
        return sorted(re.findall(r'{"id":(\d),"item":"tea"}', said)) or said

    def test_records_of_amazons_serializers_are_read(self):
        self.glue.versions |= self.fixture["versions"]
        for data_format, records in self.fixture["theirs"].items():
            self.produce(data_format, *map(bytes.fromhex, records))
            for columns in ("(id BIGINT, item STRING)", ""):
                self.assertEqual(self.read(data_format, columns), ["1", "2"], data_format)

    def test_a_damaged_record_costs_only_itself(self):
        self.glue.versions |= self.fixture["versions"]
        plain, compressed = map(bytes.fromhex, self.fixture["theirs"]["avro"])
        self.produce("avro", plain[:2] + bytes(16) + plain[18:], plain, compressed[:-9], plain[:10], b"{}", compressed)
        columns = "(id BIGINT, item STRING)"
        self.assertIn("no schema 00000000-0000-0000-0000-000000000000", self.read("avro", columns))
        self.assertEqual(self.read("avro", columns, "'on_error' = 'skip'"), ["1", "2"])

    def test_written_records_are_those_that_amazons_deserializers_have_read(self):
        self.assertEqual(self.write_orders(), self.fixture["ours"])
        self.assertEqual({version["SchemaName"] for version in self.glue.versions.values()}, {f"new-{name}" for name in FORMATS})

    def test_a_schema_is_registered_only_if_that_is_allowed_and_compatible(self):
        self.assertEqual(self.check(self.insert("avro"))[0]["failures"], "")
        self.assertIn("auto-register", self.check(self.insert("avro", registers="false"))[0]["failures"])
        self.assertIn("glue:GetSchemaVersion", self.check(self.insert("avro"), AWS_SECRET_ACCESS_KEY="wrong")[0]["failures"])
        self.assertIn("does not exist", self.check(self.insert("avro").replace("'shop'", "'other'"))[0]["failures"])
        self.assertEqual(self.glue.versions, {})
        self.assertEqual([self.run_sql(self.insert("avro", *more))[0] for more in ((), ("(id BIGINT)", "4"))], [0, 0])
        self.glue.is_compatible = False
        self.assertIn("incompatible", self.run_sql(self.insert("avro", "(id STRING)", "'a'"))[1])
        self.assertEqual(len(self.consume("new-avro")), 2)
