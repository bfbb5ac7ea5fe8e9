"""The job of sources.py in Bytewax."""

import operator
import sys
from itertools import islice
from typing import Any

import bytewax.operators as op
from bytewax.connectors.stdio import StdOutSink
from bytewax.dataflow import Dataflow
from bytewax.inputs import DynamicSource, StatelessSourcePartition
from bytewax.testing import run_main
from sales_feed import dicts


class Partition(StatelessSourcePartition):
    def __init__(self) -> None:
        self.sales = dicts(int(sys.argv[1]))

    def next_batch(self) -> list[dict[str, Any]]:
        return [next(self.sales), *islice(self.sales, 8191)]


class Sales(DynamicSource):
    def build(self, *_: Any) -> Partition:
        return Partition()


def fee(sale: dict[str, Any]) -> tuple[str, int]:
    return sale["shop"], sale["cents"] * sale["per_mille"] // 1000


flow = Dataflow("fees")
op.output("print", op.reduce_final("sum", op.map("fee", op.input("sales", flow, Sales()), fee), operator.add), StdOutSink())
run_main(flow)
