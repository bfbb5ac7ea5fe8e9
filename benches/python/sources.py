"""The sums of main.py over rows from a generator: dicts beside Bytewax, and Arrow batches beside a Parquet file with the same rows."""

import argparse
import shutil
import statistics
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
from main import HERE, measure, write_sales
from pyarrow import csv, parquet

# The input is so many different rows, repeated.
DISTINCT_ROWS = 100_000

DEFINITION = """
    CREATE TABLE sales (shop STRING, cents BIGINT, per_mille BIGINT) WITH ({});
    SELECT shop, sum(cents * per_mille / 1000) AS fees FROM sales GROUP BY shop EMIT FINAL;
"""


def contestants(program: Path, environments: Path, folder: Path) -> dict[str, tuple[int, Callable[[int], list[str]]]]:
    """For each one, a factor for its number of rows, and a function that prepares its command for a number of repetitions."""

    def highwater(options: str) -> list[str]:
        (folder / "sums.sql").write_text(DEFINITION.format(options))
        return ["env", f"HIGHWATER_PYTHON={sys.executable}", str(program), "run", "sums.sql", "--workers=1", "--no-progress", "--log=warn"]

    def generator(name: str) -> Callable[[int], list[str]]:
        source = f"'connector' = 'python', 'source' = 'sales_feed.py:{name}', 'bounded' = 'true'"
        return lambda repetitions: highwater(f"{source}, 'arg.repetitions' = '{repetitions}'")

    def file(repetitions: int) -> list[str]:
        parquet.write_table(pa.concat_tables([csv.read_csv(folder / "sales.csv")] * repetitions), folder / "sales.parquet")
        return highwater("'connector' = 'file', 'path' = 'sales.parquet', 'format' = 'parquet'")

    def bytewax(repetitions: int) -> list[str]:
        return [f"{environments}/bytewax/bin/python", "-B", str(HERE / "source_in_bytewax.py"), str(repetitions)]

    return {
        "Highwater, dicts": (1, generator("dicts")),
        "Bytewax, dicts": (1, bytewax),
        "Highwater, Arrow batches": (10, generator("batches")),
        "Highwater, Parquet": (10, file),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--environments", type=Path, required=True)
    parser.add_argument("--rows", type=int, default=5_000_000, help="dicts; batches and Parquet get ten times as many rows")
    parser.add_argument("--runs", type=int, default=3)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        sums = write_sales(folder, DISTINCT_ROWS)
        shutil.copy(HERE / "sales_feed.py", folder)

        def medians(prepare: Callable[[int], list[str]], repetitions: int) -> list[float]:
            command = prepare(repetitions)
            expected = Counter({shop: fees * repetitions for shop, fees in sums.items()})
            return [statistics.median(values) for values in zip(*(measure(command, folder, expected) for _ in range(arguments.runs)))]

        print(f"{'a million rows more':28}{'CPU s':>8}{'s':>8}")
        for title, (factor, prepare) in contestants(arguments.program.resolve(), arguments.environments.resolve(), folder).items():
            more = max(1, factor * arguments.rows // DISTINCT_ROWS)
            cpu, seconds = (
                (many - few) * 1e6 / (more * DISTINCT_ROWS) for few, many in zip(medians(prepare, 1), medians(prepare, 1 + more))
            )
            print(f"{title:28}{cpu:8.3f}{seconds:8.3f}", flush=True)


if __name__ == "__main__":
    main()
