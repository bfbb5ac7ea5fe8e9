"""The queries of TPC-H in Highwater and in DuckDB: over files, or as views of changing tables."""

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from arguments import positive
from beside_duckdb import Setup
from processes import Failure

import in_view
import over_files
import workload

NUMBERS = range(1, 23)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="benches/tpch/run.sh", description=__doc__)
    parser.add_argument("program", type=Path, help="an optimized build of highwater")
    parser.add_argument("--queries", type=int, nargs="+", choices=NUMBERS, default=NUMBERS, metavar="N", help="only these queries")
    parser.add_argument("--views", action="store_true", help="time a small change in a view, beside a recomputation; needs Linux")
    parser.add_argument("--scale", type=float, help="the scale factor (default 1, or 0.1 with --views)")
    parser.add_argument("--runs", type=positive, default=3, help="runs of each query, or rounds of three changes (default %(default)s)")
    parser.add_argument("--workers", type=positive, default=1, help="threads of each engine (default %(default)s)")
    parser.add_argument("--timeout", type=positive, default=600, help="seconds for one run (default %(default)s)")
    parser.add_argument("--cache", type=Path, required=True, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.scale is None:
        given.scale = 0.1 if given.views else 1
    if not given.scale >= 0.01:
        parser.error("--scale must be at least 0.01")
    return given


def main() -> int:
    given = parse_arguments()
    if not given.program.is_file():
        raise Failure(f"there is no program at {given.program}: cargo build --release")
    data = given.cache.resolve() / f"{given.scale:g}"
    queries = workload.generate(data, given.scale)
    setup = Setup(given.program.resolve(), data, given.workers, given.runs, given.timeout, live=False)
    race = in_view.race if given.views else over_files.race

    print(f"{'query':<6}{'CPU ms':>9} {'DuckDB':>9} {'ratio':>7} {'peak MiB':>9} {'DuckDB':>9}")
    ratios = []
    for number in given.queries:
        with tempfile.TemporaryDirectory() as folder:
            try:
                outcome = race(queries[number], setup, Path(folder))
            except Failure as failure:
                print(f"{number:<6} failed: {failure}")
                continue
        ours, theirs = outcome.highwater, outcome.duckdb
        times = f"{ours.cpu_seconds * 1000:9.1f} {theirs.cpu_seconds * 1000:9.1f} {outcome.ratio:7.2f}"
        print(f"{number:<6}{times} {ours.peak_mib:9.0f} {theirs.peak_mib:9.0f}")
        ratios.append(outcome.ratio)
    if ratios:
        print(f"{'geometric mean':<26}{statistics.geometric_mean(ratios):7.2f}")
    return int(len(ratios) < len(given.queries))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")
