"""How far do jobs scale? Measures the CPU time of each thread, which needs no more cores than this machine has."""

import argparse
import statistics
import sys
from pathlib import Path

import tables
from arguments import positive
from processes import Failure

import report
from jobs import JOBS, Job
from runs import Bench, started_broker


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benches/threads/run.sh", description=__doc__)
    parser.add_argument("program", type=Path, help="an optimized build of highwater")
    parser.add_argument("--job", action="append", choices=[job.name for job in JOBS], help="run only this job; can be repeated")
    parser.add_argument("--rows", type=positive, default=2_000_000, help="clicks in the backlog (default %(default)s)")
    parser.add_argument("--epoch", type=positive, default=80_000, help="clicks in an epoch (default %(default)s)")
    parser.add_argument("--workers", type=positive, default=16, help="the workers to compare with one (default %(default)s)")
    parser.add_argument("--chart", type=Path, metavar="FILE.svg", help="draw the limits into this file")
    parser.add_argument("--timeout", type=positive, default=300, help="seconds for one run (default %(default)s)")
    parser.add_argument("--cache", type=lambda text: Path(text).resolve(), required=True, help=argparse.SUPPRESS)
    return parser.parse_args()


def check_needs(given: argparse.Namespace) -> None:
    if not given.program.is_file():
        raise Failure(f"there is no program at {given.program}: cargo build --release")
    if not Path("/proc/self/schedstat").exists():
        raise Failure("this benchmark needs the scheduler statistics of Linux in /proc")
    if given.workers < 3:
        raise Failure("a thread is compared with the median of its peers, so --workers must be at least 3")
    if given.chart and not (given.chart.suffix == ".svg" and given.chart.parent.is_dir()):
        raise Failure(f"cannot draw {given.chart}: name an .svg file in a folder that exists")


def compare(job: Job, bench: Bench, workers: int) -> report.Outcome:
    one, expected = bench.run(job, 1)
    several, found = bench.run(job, workers)
    if found != expected or not expected:
        raise Failure(f"wrong answer: the {len(found)} rows of {workers} workers differ from the {len(expected)} rows of one")
    return report.Outcome(job.name, workers, one, several)


def compare_all(jobs: list[Job], given: argparse.Namespace) -> list[report.Outcome]:
    """Prints each job's figures or its failure, and returns the outcomes of those that succeeded."""
    data = tables.generate(given.cache, given.rows)
    outcomes = []
    print(report.HEADER)
    for job in jobs:
        # The broker drops records above its memory limit, which the results of all jobs together would pass.
        with started_broker(given.program) as broker:
            bench = Bench(given.program.resolve(), broker, given.epoch, given.timeout)
            try:
                for table in job.inputs:
                    bench.load(table, data)
                outcomes.append(compare(job, bench, given.workers))
                print(outcomes[-1].line())
            except Failure as failure:
                print(f"{job.name:<16}failed: {failure}")
    return outcomes


def main() -> int:
    given = parse_arguments()
    check_needs(given)
    jobs = [job for job in JOBS if not given.job or job.name in given.job]
    outcomes = compare_all(jobs, given)
    if len(outcomes) < len(jobs):
        return 1
    costs = [outcome.several.cpu_seconds / outcome.one.cpu_seconds for outcome in outcomes]
    print(
        f"{given.workers} workers use {statistics.geometric_mean(costs):.2f} times the CPU of one (geometric mean), and at most {max(costs):.2f}."
    )
    if given.chart:
        report.draw(outcomes, given.chart)
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")
