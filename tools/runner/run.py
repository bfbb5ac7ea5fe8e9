#!/usr/bin/env python3
"""Builds and runs the tests whose servers this machine has, and says what to install for the others.

A test is named PROGRAM::MODULE::TEST, such as connectors::postgres::sink::…; a script is named by its command.
"""

import argparse
import os
import sys
import time
import zlib
from collections import Counter, defaultdict
from pathlib import Path

from jobs import Job, Outcome, run_all
from needs import COSTLY, DOWNLOADED, extend_path, needs_of, obstacle
from programs import CARGO, Program, build

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")

# The tests that are not in a Rust test program, each with its needs.
SCRIPTS = [
    ("python/check.sh", "needs Python"),
    ("tools/page/check.sh", "needs Chromium"),
    ("tools/demo.sh", ""),
    (f"{CARGO} test --locked --doc", ""),
    ("benches/everyday/check.sh", "needs Python"),
    ("benches/topics/check.sh", "slow, needs Kafka"),
    ("benches/tpch/check.sh", "slow, needs Python"),
    ("benches/mirror/check.sh", "slow, needs PostgreSQL"),
    ("benches/handover/check.sh", "slow, needs Python and S3"),
    ("benches/views/check.sh", "slow, needs PostgreSQL"),
    ("tools/feeds/check.sh", "slow, needs Python and Mosquitto and OpenSearch"),
    ("tools/docs/build.sh", "needs Python"),
    ("tools/manifests.sh schemas", "needs Python"),
    ("python3 -B tools/runner/test_run.py", ""),
    ("tools/demo.sh --kafka --any-port", "needs Kafka"),
]


def parse_arguments() -> argparse.Namespace:
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filters", nargs="*", metavar="FILTER", help="run only the tests that have one of these texts in their name")
    parser.add_argument("--skip", action="append", default=[], metavar="TEXT", help="leave out the tests that have this in their name")
    parser.add_argument("--quick", action="store_true", help="only the inline tests and suite::sql")
    parser.add_argument("--program", help="build and run only this test program, such as suite")
    parser.add_argument("--slow", action="store_true", help="also the tests that are marked as slow, and without a time limit")
    parser.add_argument("--isolate", action="store_true", help="share no servers, so that each test's CPU time is measured")
    # With more, pipelines spend the cores on empty epochs while they wait for each other.
    parser.add_argument("--jobs", type=int, default=min(2 * cores, 12), help="how many processes run at a time (default: %(default)s)")
    return parser.parse_args()


def group_of(program: Program, test: str, reason: str) -> str:
    """The name of the job that runs a test. A server lives as long as a test process, so tests share one by sharing a job."""
    needs = needs_of(reason)
    if program.is_inline:
        return program.name
    if server := next((server for server in COSTLY if server in needs), None):
        return f"{program.name} with {server}"
    if needs:
        return f"{program.name}::{test.rpartition('::')[0]} with {needs[0]}"
    return f"{program.name}::{test}"


def make_job(name: str, program: Program, tests: dict[str, str]) -> Job:
    command = [program.executable, "--include-ignored", "--test-threads=2", "--exact", *tests]
    # OpenSSL parses the system's whole bundle of authorities for each client, which is most of the CPU time of many tests.
    if DOWNLOADED.isdisjoint(need for reason in tests.values() for need in needs_of(reason)):
        command = ["env", f"SSL_CERT_FILE={os.devnull}", *command]
    return Job(name, command, program.folder, len(tests))


def select_jobs(programs: list[Program], arguments: argparse.Namespace) -> tuple[list[Job], Counter[str]]:
    """The jobs to run, with the long ones first, and the number of skipped tests for each cause."""
    skipped: Counter[str] = Counter()

    def admit(name: str, reason: str) -> bool:
        is_wanted = not arguments.filters or any(text in name for text in arguments.filters)
        if not is_wanted or any(text in name for text in arguments.skip):
            return False
        if cause := obstacle(reason, arguments.slow):
            skipped[cause] += 1
        return cause is None

    jobs = []
    for program in programs:
        groups: dict[str, dict[str, str]] = defaultdict(dict)
        for test, reason in program.tests().items():
            name = f"{program.name}::{test}"
            is_quick = program.is_inline or name.startswith("suite::sql::")
            if (is_quick or not arguments.quick) and admit(name, reason):
                groups[name if arguments.isolate else group_of(program, test, reason)][test] = reason
        jobs += [make_job(name, program, tests) for name, tests in groups.items()]
    # The checksum mixes tests that compute with tests that wait.
    jobs.sort(key=lambda job: (-job.tests, zlib.crc32(job.name.encode())))
    scripts = [] if arguments.quick or arguments.program else SCRIPTS
    return [Job(command, command.split(), ROOT) for command, reason in scripts if admit(command, reason)] + jobs, skipped


def describe(outcome: Outcome) -> str:
    return f"{'ok' if outcome.passed else 'FAILED':6} {outcome.seconds:6.1f} s {outcome.cpu_seconds:6.1f} CPU s  {outcome.job.name}\n"


def report(outcome: Outcome) -> None:
    print(describe(outcome) + ("" if outcome.passed else outcome.output + "\n"), end="", flush=True)


def summarize(outcomes: list[Outcome], skipped: Counter[str], seconds: float) -> None:
    costliest = sorted(outcomes, key=lambda outcome: -outcome.cpu_seconds)[:15]
    print("\n== most CPU time\n" + "".join(map(describe, costliest)))
    failures = [outcome for outcome in outcomes if not outcome.passed]
    # Logs are often cut to their end, so failures are repeated there.
    for failure in failures:
        print(describe(failure) + "\n".join(line[:1000] for line in failure.output.splitlines()[-60:]))
    for cause, count in skipped.items():
        print(f"{count} skipped, {cause}")
    passed = sum(outcome.job.tests for outcome in outcomes if outcome.passed)
    cpu_seconds = sum(outcome.cpu_seconds for outcome in outcomes)
    print(
        f"test result: {'FAILED' if failures else 'ok'}. {passed} passed; {len(failures)} failed; {sum(skipped.values())} ignored; "
        f"finished in {seconds:.0f} s, {cpu_seconds:.0f} CPU s"
    )


def main() -> None:
    arguments = parse_arguments()
    os.chdir(ROOT)
    if arguments.quick:
        programs = build(["--lib", "--test", "suite"])
    else:
        programs = build(["--test", arguments.program] if arguments.program else ["--tests"])
    extend_path()
    os.environ["HIGHWATER"] = str(TARGET / "debug/highwater")
    # A test's broker does not live long enough to repay Java's second compiler.
    os.environ.setdefault("HW_KAFKA_JAVA_OPTS", "-XX:+UseSerialGC -XX:TieredStopAtLevel=1")
    jobs, skipped = select_jobs(programs, arguments)
    if not jobs and not skipped:
        sys.exit(f"no test has {' or '.join(arguments.filters)} in its name")
    start = time.monotonic()
    outcomes = run_all(jobs, arguments.jobs, 7 * 86400 if arguments.slow else 2700, report)
    summarize(outcomes, skipped, time.monotonic() - start)
    sys.exit(0 if all(outcome.passed for outcome in outcomes) else 1)


if __name__ == "__main__":
    main()
