"""The job of main.py in Pathway."""

import pathway as pw


def fee(cents: int, per_mille: int) -> int:
    return cents * per_mille // 1000


sales = pw.io.csv.read("sales.csv", schema=pw.schema_from_types(shop=str, cents=int, per_mille=int), mode="static")
fees = sales.select(sales.shop, fee=pw.udf(fee, deterministic=True)(sales.cents, sales.per_mille))
pw.debug.compute_and_print(fees.groupby(fees.shop).reduce(fees.shop, fees=pw.reducers.sum(fees.fee)), include_id=False)
