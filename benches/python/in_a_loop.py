"""The job of main.py without a framework."""

import csv
from collections import defaultdict


def fee(cents: int, per_mille: int) -> int:
    return cents * per_mille // 1000


def main() -> None:
    sums: defaultdict[str, int] = defaultdict(int)
    with open("sales.csv") as sales:
        next(sales)
        for shop, cents, per_mille in csv.reader(sales):
            sums[shop] += fee(int(cents), int(per_mille))
    print(dict(sums))


main()
