#!/usr/bin/env python3
"""Builds and runs the tests whose servers this machine has, and says what to install for the others.

A test is named PROGRAM::MODULE::TEST, such as connectors::postgres::sink::…; a script is named by its command.
"""

import argparse
import os
import sys
import tempfile
import time
import zlib
from collections import defaultdict
from pathlib import Path

from jobs import Job, run_all
from needs import COSTLY, DOWNLOADED, extend_path, needs_of, obstacle
from programs import CARGO, Program, build, cargo, targets_of
from summary import Omissions, report, summarize
from tiers import COSTLY_LIST, Tier, read_costly, stale_entries, tier_of

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")

DOC_TESTS = f"{CARGO} test --locked --doc"

# The tests that are not in a Rust test program, each with what would be the reason of its `#[ignore]`.
SCRIPTS = [
    ("python/check.sh", "needs Python"),
    ("tools/page/check.sh", "needs Chromium"),
    ("tools/demo.sh", "costly"),
    (DOC_TESTS, "costly"),
    ("benches/release/check.sh", "needs Python"),
    ("benches/everyday/check.sh", "slow, needs Python"),
    ("benches/topics/check.sh", "slow, needs Kafka"),
    ("benches/threads/check.sh", "slow, needs Python"),
    ("benches/tpch/check.sh", "slow, needs Python"),
    ("benches/mirror/check.sh", "slow, needs PostgreSQL"),
    ("benches/handover/check.sh", "slow, needs Python and S3"),
    ("benches/views/check.sh", "slow, needs PostgreSQL"),
    ("tools/feeds/check.sh", "slow, needs Python and Mosquitto and OpenSearch"),
    ("tools/docs/build.sh", "needs Python"),
    ("tools/manifests.sh schemas", "needs Python"),
    ("python3 -B tools/runner/test_run.py", "costly"),
    ("python3 -B tools/release/test_resuming.py", "costly"),
    ("tools/demo.sh --kafka --any-port", "needs Kafka"),
]


def parse_arguments() -> argparse.Namespace:
    cores = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("filters", nargs="*", metavar="FILTER", help="run only the tests that have one of these texts in their name")
    parser.add_argument("--skip", action="append", default=[], metavar="TEXT", help="leave out the tests that have this in their name")
    parser.add_argument("--tier", action="append", type=Tier, choices=Tier, help="run this tier (default: test and ci; with a filter, all)")
    parser.add_argument("--profile", default="dev", help="cargo's profile (default: %(default)s)")
    parser.add_argument("--list", action="store_true", help="print each test with its tier, and run none")
    parser.add_argument("--quick", action="store_true", help="only the inline tests and suite::sql")
    parser.add_argument("--program", help="build and run only this test program, such as suite")
    parser.add_argument("--slow", action="store_true", help="also the tests that are marked as slow, and without a time limit")
    parser.add_argument("--isolate", action="store_true", help="share no servers, so that each test's CPU time is measured")
    # With more, pipelines spend the cores on empty epochs while they wait for each other.
    parser.add_argument("--jobs", type=int, default=min(2 * cores, 12), help="how many processes run at a time (default: %(default)s)")
    return parser.parse_args()


def tiers_of(arguments: argparse.Namespace) -> list[Tier]:
    if arguments.tier:
        return list(arguments.tier)
    return list(Tier) if arguments.slow or (arguments.filters and not arguments.quick) else [Tier.TEST, Tier.CI]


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


def make_job(name: str, tier: Tier, program: Program, tests: dict[str, str]) -> Job:
    command = [program.executable, "--include-ignored", "--test-threads=2", "--exact", *tests]
    # OpenSSL parses the system's whole bundle of authorities for each client, which is most of the CPU time of many tests.
    if DOWNLOADED.isdisjoint(need for reason in tests.values() for need in needs_of(reason)):
        command = ["env", f"SSL_CERT_FILE={os.devnull}", *command]
    return Job(name, command, program.folder, tier, [f"{program.name}::{test}" for test in tests])


def make_script(command: str, tier: Tier, profile: str) -> Job:
    options = [f"--profile={profile}"] if command == DOC_TESTS else []
    return Job(command, [*command.split(), *options], ROOT, tier, [command])


def select_jobs(programs: list[Program], arguments: argparse.Namespace) -> tuple[list[Job], Omissions]:
    """The jobs to run, with the long ones first, and what they leave out."""
    costly = read_costly(ROOT)
    omissions = Omissions()

    def admit(name: str, reason: str) -> Tier | None:
        is_wanted = not arguments.filters or any(text in name for text in arguments.filters)
        if not is_wanted or any(text in name for text in arguments.skip):
            return None
        tier = tier_of(name, reason, costly)
        if tier not in tiers_of(arguments):
            omissions.other_tiers[tier] += 1
            return None
        if cause := obstacle(reason):
            omissions.unmet_needs[cause] += 1
            return None
        return tier

    jobs = []
    for program in programs:
        tests = program.tests()
        if stale := stale_entries(costly, program.name, [f"{program.name}::{test}" for test in tests]):
            sys.exit(f"{COSTLY_LIST} names {stale[0]}, which is no test: correct that line, or remove it")
        groups: dict[tuple[str, Tier], dict[str, str]] = defaultdict(dict)
        for test, reason in tests.items():
            name = f"{program.name}::{test}"
            is_quick = program.is_inline or name.startswith("suite::sql::")
            if (is_quick or not arguments.quick) and (tier := admit(name, reason)):
                groups[name if arguments.isolate else group_of(program, test, reason), tier][test] = reason
        jobs += [make_job(name, tier, program, group) for (name, tier), group in groups.items()]
    # The checksum mixes tests that compute with tests that wait.
    jobs.sort(key=lambda job: (-len(job.tests), zlib.crc32(job.name.encode())))
    scripts = [] if arguments.quick or arguments.program else SCRIPTS
    first = [make_script(command, tier, arguments.profile) for command, reason in scripts if (tier := admit(command, reason))]
    return first + jobs, omissions


def build_programs(arguments: argparse.Namespace) -> list[Program]:
    if arguments.quick:
        return build(["--lib", "--test=suite"], arguments.profile)
    if arguments.program:
        return build([f"--test={arguments.program}"], arguments.profile)
    of_programs = [text for text in arguments.filters if not any(command.startswith(text) and "/" in text for command, _ in SCRIPTS)]
    if len(of_programs) < len(arguments.filters):
        cargo("build", f"--profile={arguments.profile}", "--bin=highwater")
        if not of_programs:
            return []
    return build(targets_of(of_programs), arguments.profile)


def main() -> None:
    arguments = parse_arguments()
    os.chdir(ROOT)
    programs = build_programs(arguments)
    extend_path()
    os.environ["HIGHWATER"] = str(TARGET / ("debug" if arguments.profile == "dev" else arguments.profile) / "highwater")
    # A test's broker does not live long enough to repay Java's second compiler.
    os.environ.setdefault("HW_KAFKA_JAVA_OPTS", "-XX:+UseSerialGC -XX:TieredStopAtLevel=1")
    jobs, omissions = select_jobs(programs, arguments)
    if not jobs and not omissions.total():
        sys.exit(f"no test has {' or '.join(arguments.filters)} in its name")
    if arguments.list:
        print("".join(sorted(f"{job.tier} {test}\n" for job in jobs for test in job.tests)), end="")
        return
    start = time.monotonic()
    is_soak = any(job.tier is Tier.SOAK for job in jobs)
    # The default stores of `highwater run` must neither outlast the tests nor come from earlier ones.
    with tempfile.TemporaryDirectory(prefix="highwater-state-") as state:
        os.environ["XDG_STATE_HOME"] = state
        outcomes = run_all(jobs, arguments.jobs, 7 * 86400 if is_soak or arguments.slow else 2700, report)
    summarize(outcomes, omissions, time.monotonic() - start)
    sys.exit(0 if all(outcome.passed for outcome in outcomes) else 1)


if __name__ == "__main__":
    main()
