"""The generators of sources.py. They cost little themselves, so that the engines are measured."""

from collections.abc import Iterator
from itertools import chain, repeat
from pathlib import Path
from typing import Any


def dicts(repetitions: int) -> Iterator[dict[str, Any]]:
    lines = (line.split(",") for line in Path("sales.csv").read_text().split()[1:])
    sales = [(shop, int(cents), int(per_mille)) for shop, cents, per_mille in lines]
    for shop, cents, per_mille in chain.from_iterable(repeat(sales, repetitions)):
        yield {"shop": shop, "cents": cents, "per_mille": per_mille}


def batches(repetitions: int) -> Iterator[Any]:
    # Bytewax's environment has no pyarrow.
    from pyarrow import csv

    sales = csv.read_csv("sales.csv").combine_chunks().to_batches(8192)
    yield from chain.from_iterable(repeat(sales, repetitions))
