"""Prints the rows of a table as other libraries read them, with tabs between values: `read_lake.py delta PATH`, or `read_lake.py URI NAME`."""

import sys

import pyarrow as pa
from deltalake import DeltaTable, QueryBuilder
from pyiceberg.catalog.rest import RestCatalog


def read(place: str, name: str) -> pa.Table:
    if place == "delta":
        return pa.table(QueryBuilder().register("t", DeltaTable(name)).execute("SELECT * FROM t").read_all())
    return RestCatalog("catalog", uri=place, auth={"type": "noop"}).load_table(name).scan().to_arrow()


if __name__ == "__main__":
    for row in read(sys.argv[1], sys.argv[2]).to_pylist():
        print("\t".join("null" if value is None else str(value) for value in row.values()))
