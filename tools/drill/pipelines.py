"""The pipelines, each with a recomputation of its result in plain Python. To add one, write a function with `@pipeline`.
A function with `@edit_of` adds a later version of one.

Every result has the columns `customer` and `id`. The latter is the newest order in the row, and shows how far the output has come.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from database import changed_lines
from feed import TOPIC, Order

Row = tuple[object, ...]
# The description of each wrong row, by pipeline or target, and key.
WrongRows = dict[tuple[str, Row], str]
Recomputation = Callable[[list[Order]], Iterable[Row]]

# Kafka's default for `max.message.bytes`. The sinks skip larger rows.
OUTPUT_RECORD_BYTES_MAX = 1_048_588

# The views that dashboard.py reads. With so little memory, the orders are soon on the disk.
VIEWS = """SET 'state_memory' = '1 MiB';
CREATE MATERIALIZED VIEW all_orders AS SELECT id, customer, cents FROM orders;
CREATE MATERIALIZED VIEW customers AS SELECT customer, count(*) AS orders, sum(cents) AS cents, max(id) AS id FROM orders GROUP BY customer"""


@dataclass(frozen=True)
class Pipeline:
    name: str
    recompute: Recomputation
    query: str
    columns: list[str]
    # The number of leading columns that identify a row.
    key_length: int
    is_upsert: bool
    processes: int

    @property
    def topic(self) -> str:
        return f"shop.out.{self.name}"

    def definition(self, kafka_options: dict[str, str], database_url: str) -> str:
        kafka = ",\n  ".join(f"'{name}' = '{value}'" for name, value in kafka_options.items())
        columns = [f"{name} {'STRING' if name == 'note' else 'BIGINT'}" for name in self.columns]
        if self.is_upsert:
            columns.append(f"PRIMARY KEY ({', '.join(self.columns[: self.key_length])}) NOT ENFORCED")
        source = f"""CREATE TABLE orders (
  id BIGINT, customer BIGINT, cents BIGINT, placed_ms BIGINT, note STRING, seen AS PROCTIME(),
  placed AS TO_TIMESTAMP_LTZ(placed_ms, 3), WATERMARK FOR placed AS placed - INTERVAL '1' SECOND
) WITH (
  'topic' = '{TOPIC}', 'properties.group.id' = 'shop.group.{self.name}', 'on_error' = 'skip',
  {kafka}
)"""
        if "FROM carts" in self.query:
            source = f"CREATE TABLE carts WITH ('connector' = 'postgres', 'url' = '{database_url}', 'table-name' = 'carts')"
        if "FROM customers" in self.query:
            source += f";\n{VIEWS}"
        return f"""SET 'checkpoint_interval' = '5 s';
SET 'tick' = '500 ms';
SET 'expression_errors' = 'bad_record';
SET 'unbounded_state' = 'true';
{source};
CREATE TABLE results ({", ".join(columns)}) WITH (
  'topic' = '{self.topic}', 'sink.id-prefix' = 'shop.',
  {kafka}
);
INSERT INTO results {self.query};
"""


PIPELINES: list[Pipeline] = []
EDITS: list[Pipeline] = []


def pipeline(query: str, *, key: str, values: str, is_upsert: bool = False, processes: int = 1) -> Callable[[Recomputation], Recomputation]:
    def register(recompute: Recomputation) -> Recomputation:
        PIPELINES.append(
            Pipeline(recompute.__name__, recompute, query, key.split() + values.split(), len(key.split()), is_upsert, processes)
        )
        return recompute

    return register


def edit_of(name: str, query: str) -> Callable[[Recomputation], Recomputation]:
    def register(recompute: Recomputation) -> Recomputation:
        EDITS.extend(replace(first, query=query, recompute=recompute) for first in PIPELINES if first.name == name)
        return recompute

    return register


def aggregate(orders: list[Order], key_of: Callable[[Order], Row]) -> Iterable[Row]:
    groups = defaultdict(list)
    for order in orders:
        groups[key_of(order)].append(order)
    return [(*key, len(group), sum(order.cents for order in group), group[-1].id) for key, group in groups.items()]


@pipeline("SELECT id, customer, cents, note FROM orders", key="id", values="customer cents note")
def copy(orders: list[Order]) -> Iterable[Row]:
    return [(order.id, order.customer, order.cents, order.note) for order in orders if len(order.note) < OUTPUT_RECORD_BYTES_MAX]


@pipeline(
    "SELECT id, customer, cents, note FROM orders QUALIFY row_number() OVER (PARTITION BY id ORDER BY seen) = 1",
    key="id",
    values="customer cents note",
)
def deduplicated(orders: list[Order]) -> Iterable[Row]:
    return set(copy(orders))


@pipeline(
    """SELECT to_unixtime(window_start), customer, count(*), sum(cents), max(id)
    FROM tumble(orders, placed, INTERVAL '2' SECOND) GROUP BY window_start, customer""",
    key="start_seconds customer",
    values="orders cents id",
)
def windows(orders: list[Order]) -> Iterable[Row]:
    return aggregate(orders, lambda order: (order.placed_ms // 2000 * 2, order.customer))


@pipeline(
    "SELECT customer, count(*), sum(cents), max(id) FROM orders GROUP BY customer",
    key="customer",
    values="orders cents id",
    is_upsert=True,
    processes=3,
)
def totals(orders: list[Order]) -> Iterable[Row]:
    return aggregate(orders, lambda order: (order.customer,))


@edit_of(
    "totals",
    """WITH swapped AS (SELECT max(id) AS newest, sum(cents) AS spent, count(*) AS n, customer FROM orders GROUP BY customer)
    SELECT customer, n, spent, newest FROM swapped""",
)
def totals_with_swapped_aggregates(orders: list[Order]) -> Iterable[Row]:
    return totals(orders)


@pipeline("SELECT * FROM customers", key="customer", values="orders cents id", is_upsert=True)
def totals_with_views(orders: list[Order]) -> Iterable[Row]:
    return totals(orders)


def cart_lines(orders: list[Order]) -> list[Order]:
    return sorted(filter(None, changed_lines(orders).values()))


CART_TOTALS = "SELECT customer, count(*), sum(cents), max(id) FROM carts"


@pipeline(f"{CART_TOTALS} GROUP BY customer", key="customer", values="orders cents id", is_upsert=True)
def carts(orders: list[Order]) -> Iterable[Row]:
    return totals(cart_lines(orders))


@edit_of("carts", f"{CART_TOTALS} WHERE cents > 5000 GROUP BY customer")
def carts_with_a_filter(orders: list[Order]) -> Iterable[Row]:
    return totals([line for line in cart_lines(orders) if line.cents > 5000])


@edit_of("carts", f"{CART_TOTALS} WHERE placed_ms % 3 > 0 GROUP BY customer")
def carts_by_a_further_column(orders: list[Order]) -> Iterable[Row]:
    return totals([line for line in cart_lines(orders) if line.placed_ms % 3 > 0])


@edit_of("carts", f"{CART_TOTALS} GROUP BY customer HAVING count(*) <> 2")
def carts_with_having(orders: list[Order]) -> Iterable[Row]:
    return [row for row in carts(orders) if row[1] != 2]
