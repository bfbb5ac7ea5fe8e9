"""A fee for each row of a CSV file, summed by shop. Each contestant runs as whole processes, and its sums are checked."""

import argparse
import os
import random
import re
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

HERE = Path(__file__).resolve().parent

DEFINITION = """
    CREATE FUNCTION fee(cents BIGINT, per_mille BIGINT) RETURNS BIGINT LANGUAGE python AS $$
        def fee(cents, per_mille):
            return cents * per_mille // 1000
    $$;
    CREATE FUNCTION fees(cents BIGINT, per_mille BIGINT) RETURNS BIGINT LANGUAGE python AS $$
        import pyarrow.compute as pc
        def fees(cents, per_mille):
            return pc.divide(pc.multiply(cents, per_mille), 1000)
    $$ WITH ('call' = 'arrow');
    CREATE TABLE sales (shop STRING, cents BIGINT, per_mille BIGINT)
    WITH ('connector' = 'file', 'path' = 'sales.csv', 'format' = 'csv', 'csv.header' = 'true',
          'csv.disable-quote-character' = 'true');  -- so that workers can share the file
    SELECT shop, sum({}) AS fees FROM sales GROUP BY shop EMIT FINAL;
"""
EXPRESSIONS = {"sql": "cents * per_mille / 1000", "arrays": "fees(cents, per_mille)", "rows": "fee(cents, per_mille)"}


def write_sales(folder: Path, rows: int) -> Counter[str]:
    """Returns the right sums."""
    rng = random.Random(1)
    sums: Counter[str] = Counter()
    with (folder / "sales.csv").open("w") as sales:
        print("shop,cents,per_mille", file=sales)
        for _ in range(rows):
            shop, cents, per_mille = f"shop{rng.randrange(1000)}", rng.randrange(1000, 100_000), rng.randrange(1, 50)
            sums[shop] += cents * per_mille // 1000
            print(shop, cents, per_mille, sep=",", file=sales)
    return sums


def measure(command: list[str], folder: Path, expected: Counter[str]) -> tuple[float, float]:
    """CPU seconds with those of child processes, and seconds by the clock."""
    before, start = os.times(), time.monotonic()
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    after, seconds = os.times(), time.monotonic() - start
    if done.returncode or {shop: int(fees) for shop, fees in re.findall(r"(shop\d+)\D+(\d+)", done.stdout)} != expected:
        raise SystemExit(f"{' '.join(command)} has not given the right sums\n{done.stderr}")
    return after.children_user + after.children_system - before.children_user - before.children_system, seconds


def contestants(program: Path, environments: Path) -> dict[str, list[str]]:
    def highwater(file: str, workers: int = 1) -> list[str]:
        python = f"HIGHWATER_PYTHON={environments}/highwater/bin/python"
        return ["env", python, str(program), "run", f"{file}.sql", f"--workers={workers}", "--no-progress", "--log=warn"]

    def peer(environment: str, script: str) -> list[str]:
        return [f"{environments}/{environment}/bin/python", "-B", str(HERE / script)]

    return {
        "Highwater, SQL alone": highwater("sql"),
        "Highwater, arrays": highwater("arrays"),
        "Highwater, rows": highwater("rows"),
        "Highwater, rows, 2 workers": highwater("rows", 2),
        "a plain loop": peer("highwater", "in_a_loop.py"),
        "Bytewax": peer("bytewax", "in_bytewax.py"),
        "Pathway": peer("pathway", "in_pathway.py"),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--environments", type=Path, required=True)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as small, tempfile.TemporaryDirectory() as large:
        inputs = [(Path(folder), write_sales(Path(folder), rows)) for folder, rows in ((small, 1), (large, arguments.rows))]
        for name, expression in EXPRESSIONS.items():
            for folder, _ in inputs:
                (folder / f"{name}.sql").write_text(DEFINITION.format(expression))
        print(f"{'':28}{'start':>8}{'a million rows more':>24}\n{'':28}{'CPU s':>8}{'CPU s':>14}{'s':>10}")
        for name, command in contestants(arguments.program.resolve(), arguments.environments.resolve()).items():
            runs = [[measure(command, *given) for _ in range(arguments.runs)] for given in inputs]
            start, whole = ([statistics.median(values) for values in zip(*own)] for own in runs)
            cpu, seconds = ((all_rows - one_row) * 1e6 / arguments.rows for all_rows, one_row in zip(whole, start))
            print(f"{name:28}{start[0]:8.2f}{cpu:14.2f}{seconds:10.2f}", flush=True)


if __name__ == "__main__":
    main()
