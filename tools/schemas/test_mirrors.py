"""Mirrors of topics with JSON that has no schema."""

import re

from rig import Rig

POSTGRES = ("postgres",)


class Mirrors(Rig):
    def test_new_topics_fields_and_types_are_followed(self):
        self.start(self.mirrors("'topic-pattern' = 'shop-.*', 'format' = 'json'"))
        self.wait_for(lambda: self.assertIn("no topic matches", self.log()))
        self.create("shop-orders")
        rows = [{"id": 1, "price": 10, "coupon": None, "to": {"floor": 2}}]
        self.produce("shop-orders", (None, rows[0]), (b"a tombstone", None))
        self.expect("shop-orders", rows)

        rows += [{"id": 2, "price": 19.99, "coupon": 5, "to": {"floor": 2.5, "city": "Ulm"}}, {"id": 3, "tags": ["a"]}]
        self.produce("shop-orders", *((None, row) for row in rows[1:]))
        self.expect("shop-orders", rows)

    def test_upserts_and_debeziums_events_are_applied_by_their_keys(self):
        def event(op, before, after):
            return {"id": (before or after)["id"]}, {"op": op, "before": before, "after": after}

        for topic in ("kv.text", "kv.object", "db.inventory.users"):
            self.create(topic)
        self.produce("kv.text", (b"a", {"n": 1}), (b"b", {"n": 2}))
        self.produce("kv.object", ({"id": 1}, {"id": 1, "n": 1}), ({"id": 2}, {"id": 2, "n": 2}))
        self.produce("db.inventory.users", event("c", None, {"id": 1, "name": "ann"}), event("c", None, {"id": 2, "name": "bob"}))
        upserts = self.mirrors("'topic-pattern' = 'kv[.](?<table>.*)', 'format' = 'json', 'scan.changelog' = 'upsert'")
        changes = self.mirrors("'topic-pattern' = 'db[.](?<schema>.*)[.](?<table>.*)', 'format' = 'debezium-json'")
        self.start(upserts + changes.replace("MIRROR ", "MIRROR changes_"))
        self.expect("text", [{"_key": "a", "n": 1}, {"_key": "b", "n": 2}])

        self.produce("kv.text", (b"c", {"n": 0.5, "new": True}), (b"a", None))
        self.produce("kv.object", ({"id": 3}, {"id": 3, "n": 0.5}), ({"id": 1}, None), ({"id": 2}, {"id": 2, "n": 4}))
        self.produce(
            "db.inventory.users", event("u", None, {"id": 1, "name": "eve", "age": 30}), event("d", {"id": 2}, None), ({"id": 2}, None)
        )
        self.expect("text", [{"_key": "b", "n": 2}, {"_key": "c", "n": 0.5, "new": True}])
        self.expect("object", [{"id": 2, "n": 4}, {"id": 3, "n": 0.5}])
        self.expect("users", [{"id": 1, "name": "eve", "age": 30}])

    def test_a_bad_topic_stops_no_other_and_goes_on_where_it_was(self):
        topics = ["good", "garbled", "mistyped", "refused"]
        for topic in topics:
            self.create(topic)
            self.produce(topic, (None, {"n": 1}))
        self.create("binary")
        self.produce("binary", (None, b"\xff\xfe"))
        options = "'topic-pattern' = '.*', 'format' = 'json', 'metadata-columns' = 'offset'"
        self.start(self.mirrors(options, POSTGRES))
        first = {"n": 1, "_offset": 0}
        for topic in topics:
            self.expect(topic, [first], POSTGRES)

        self.produce("garbled", (None, {"n": 2}), (None, b"{"), (None, {"n": 3}))
        self.produce("mistyped", (None, {"n": "many"}), (None, {"n": 3}))
        self.produce("refused", (None, {"n": 2, "text": "\0"}), (None, {"n": 3}))
        for topic in ["binary", *topics[1:]]:
            self.wait_for(lambda topic=topic: self.assertRegex(self.log(), f"set aside.*{topic}|{topic}.*set aside"))
        self.produce("good", (None, {"n": 2}))
        self.expect("good", [first, {"n": 2, "_offset": 1}], POSTGRES)
        self.expect("garbled", [first, {"n": 2, "_offset": 1}], POSTGRES)

        self.stop()
        tolerant = "SET 'expression_errors' = 'bad_record';"
        self.start(tolerant + self.mirrors(f"{options}, 'on_error' = 'skip', 'table-name' = '*; !good'", POSTGRES))
        self.expect("garbled", [first, {"n": 2, "_offset": 1}, {"n": 3, "_offset": 3}], POSTGRES)
        self.expect("mistyped", [first, {"n": 3, "_offset": 2}], POSTGRES)
        self.expect("refused", [first, {"n": 3, "_offset": 2}], POSTGRES)

        self.produce("good", (None, {"n": 3}))
        self.stop()
        self.start(tolerant + self.mirrors(f"{options}, 'on_error' = 'skip'", POSTGRES))
        self.expect("good", [first, {"n": 2, "_offset": 1}, {"n": 3, "_offset": 2}], POSTGRES)

    def test_the_advised_skip_of_a_record_lets_its_topic_go_on(self):
        self.create("t")
        self.produce("t", (None, {"n": 1}), (None, {"n": 2}), (None, b"{"), (None, {"n": 3}))
        definition = self.mirrors("'topic' = 't', 'format' = 'json'", POSTGRES)
        self.start(definition)
        record = self.wait_for(lambda: re.findall(r"--skip-record ([^`]+)`", self.log())[0])
        self.stop()
        self.start(definition, "--skip-record", record)
        self.expect("t", [{"n": 1}, {"n": 2}, {"n": 3}], POSTGRES)

    def test_a_dead_letter_in_postgresql_quotes_a_nul_character(self):
        self.create("t")
        self.produce("t", (None, {"text": "a\0b"}), (None, {"text": "c"}))
        place = f"'connector' = 'postgres', 'url' = '{self.postgres}', 'table-name' = '{self.name}', 'sink.auto-create' = 'true'"
        letters = f"SET 'expression_errors' = 'bad_record'; CREATE TABLE bad (reason STRING) WITH ({place});"
        self.start(letters + self.mirrors("'topic' = 't', 'format' = 'json', 'on_error' = 'dead_letter(bad)'", POSTGRES))
        self.expect("t", [{"text": "c"}], POSTGRES)
        self.wait_for(lambda: self.assertIn("NUL character", self.sql(f"SELECT reason FROM {self.name}")))

    def test_a_column_that_would_lose_digits_waits_to_become_a_text(self):
        self.create("ids")
        self.produce("ids", (None, {"n": 2**60 + 1}))
        options = "'topic' = 'ids', 'format' = 'json'"
        self.start(self.mirrors(options))
        self.wait_for(
            lambda: [self.assertEqual(self.read(target, "ids"), [{"n": 2**60 + 1}]) for target in ("iceberg", "delta", "postgres")]
        )
        self.produce("ids", (None, {"n": 0.5}))
        self.wait_for(lambda: self.assertGreaterEqual(self.log().count("its target cannot hold it"), 3))

        self.stop()
        self.start(self.mirrors(f"{options}, 'text-columns' = 'n'"))
        self.expect("ids", [{"n": str(2**60 + 1)}, {"n": "0.5"}])
