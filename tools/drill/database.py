"""A PostgreSQL server with the table `carts`, whose rows the orders insert, replace and delete."""

import os
import tempfile
from collections.abc import Iterable
from pathlib import Path

from feed import Feed, Order
from system import ROOT, run

SCRIPT = ROOT / "tools/postgres.sh"
LINES_PER_CART = 4


def changed_lines(orders: Iterable[Order]) -> dict[tuple[int, int], Order | None]:
    """The newest order in each line of a customer's cart. One order in five empties its line instead."""
    return {(order.customer, order.id % LINES_PER_CART): order if order.cents % 5 else None for order in orders}


class Database:
    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        # The server may run as a user who cannot enter the drill's folder. The script removes this one when the drill ends.
        self.folder = Path(tempfile.mkdtemp(prefix="highwater-drill-postgres-"))
        self.url = run(SCRIPT, "start", self.folder, "--watch-pid", os.getpid()).strip()
        self.execute("CREATE TABLE carts (customer int8, line int8, id int8, cents int8, placed_ms int8, PRIMARY KEY (customer, line))")

    def execute(self, statements: str) -> None:
        file = self.folder / "statements.sql"
        file.write_text(statements)
        run("psql", self.url, "--no-psqlrc", "--single-transaction", "--set=ON_ERROR_STOP=1", "--file", file)

    def apply_new_orders(self) -> None:
        statements = []
        for (customer, line), order in changed_lines(self.feed.take_new_orders()).items():
            if order is None:
                statements.append(f"DELETE FROM carts WHERE customer = {customer} AND line = {line};")
                continue
            values = f"{order.id}, {order.cents}, {order.placed_ms}"
            statements.append(
                f"INSERT INTO carts VALUES ({customer}, {line}, {values}) "
                f"ON CONFLICT (customer, line) DO UPDATE SET (id, cents, placed_ms) = ({values});"
            )
        self.execute("\n".join(statements))
