"""The job of main.py in Bytewax."""

import operator
from pathlib import Path

import bytewax.operators as op
from bytewax.connectors.files import CSVSource
from bytewax.connectors.stdio import StdOutSink
from bytewax.dataflow import Dataflow
from bytewax.testing import run_main


def fee(sale: dict[str, str]) -> tuple[str, int]:
    return sale["shop"], int(sale["cents"]) * int(sale["per_mille"]) // 1000


flow = Dataflow("fees")
sales = op.input("sales", flow, CSVSource(Path("sales.csv"), batch_size=8192))
op.output("print", op.reduce_final("sum", op.map("fee", sales, fee), operator.add), StdOutSink())
run_main(flow)
