"""Runs a program against stand-ins for managed services, on loopback and in an empty environment: python3 main.py PROGRAM [TEST…].

A TEST is a module, a class or a method, such as test_services.Services.test_msk. It needs kcat and openssl.

    services.py   the rules of each managed Kafka, with their sources
    front.py      enforces them in front of the development broker
    aws.py, glue.py, tokens.py, registry.py, databases.py   the services that give and take credentials
"""

import sys
import unittest
from pathlib import Path

sys.dont_write_bytecode = True


def main() -> int:
    import rig

    rig.Rig.program = Path(sys.argv[1]).resolve()
    loader = unittest.defaultTestLoader
    tests = loader.loadTestsFromNames(sys.argv[2:]) if sys.argv[2:] else loader.discover(str(Path(__file__).parent))
    return 0 if unittest.TextTestRunner(verbosity=2, warnings="ignore").run(tests).wasSuccessful() else 1


if __name__ == "__main__":
    sys.exit(main())
