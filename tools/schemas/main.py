"""Tries schema registries and mirrors of topics with other projects' writers and readers: main.py PROGRAM POSTGRES REGISTRY [TEST…].

POSTGRES is the URL of an empty database, and REGISTRY what `tools/kafka/registry.sh start` prints; test_mirrors needs none.
HIGHWATER_SEED and HIGHWATER_STEPS choose the evolutions.

    rig.py        a broker, a pipeline, and the readers of its copies
    versions.py   random compatible changes of a schema
    formats.py    a version in Avro, Protobuf and JSON Schema, for Confluent's serializers

The TEST many_topics is a measurement, and runs only if it is named.
"""

import sys
import unittest
from pathlib import Path

sys.dont_write_bytecode = True


def main() -> int:
    from rig import Rig

    program, Rig.postgres, Rig.registry, *names = sys.argv[1:]
    Rig.program = Path(program).resolve()
    loader = unittest.defaultTestLoader
    tests = loader.loadTestsFromNames(names) if names else loader.discover(str(Path(__file__).parent))
    return 0 if unittest.TextTestRunner(verbosity=2, warnings="ignore").run(tests).wasSuccessful() else 1


if __name__ == "__main__":
    sys.exit(main())
