"""Makes glue.json: records that Amazon's serializers for Glue have written, and records of Highwater that they have read.

    JARS=FOLDER python3 main.py PROGRAM amazon_serde

FOLDER has software.amazon.glue:schema-registry-serde:1.1.23 and its dependencies, as `mvn dependency:copy-dependencies` puts them there.
"""

import json
import os
import re
import subprocess
from pathlib import Path

import test_registries

HERE = Path(__file__).parent


class Fixture(test_registries.GlueRig):
    def java(self, *records):
        command = ["java", "-cp", f"{os.environ['JARS']}/*", HERE / "AmazonSerde.java", self.url, *records]
        done = subprocess.run(command, env=self.environment | {"PATH": os.environ["PATH"]}, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.splitlines()

    def test_write_the_fixture(self):
        theirs = {}
        for topic, record in map(str.split, self.java()):
            theirs.setdefault(topic, []).append(record)
        versions = dict(self.glue.versions)
        ours = self.write_orders()
        for text in self.java(*ours.values()):
            self.assertEqual(re.findall(r"\w+", text), ["id", "3", "item", "coffee"])
        (HERE / "glue.json").write_text(json.dumps({"versions": versions, "theirs": theirs, "ours": ours}, indent=1) + "\n")
