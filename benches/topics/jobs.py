"""The five jobs and their input. Highwater and Flink run the same queries."""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import beside_flink
import tables

from feed import Feed, Row


@dataclass(frozen=True)
class Input:
    name: str
    columns: str
    format: str
    records: str
    """DuckDB's query for the keys and values of the backlog."""


@dataclass(frozen=True)
class Job:
    name: str
    columns: str
    query: str
    causes: Callable[[Feed, Row], Iterable[int]]
    """The events of a live run whose effect a result shows for the first time."""
    duckdb_query: str = ""
    key: str = ""

    @property
    def inputs(self) -> list[Input]:
        return [table for table in INPUTS if re.search(rf"\b{table.name}\b", self.query)]


# A sentence has ten words out of 10,000, of which a few are frequent.
WORD = "translate(floor(pow(hash(id * 10 + {}) % 1000000 / 1e6, 3) * 10000 + 100)::INT::VARCHAR, '0123456789', 'eTaoinshrd')"
SENTENCE = f"concat_ws(' ', {', '.join(map(WORD.format, range(10)))})"
DUCKDB_VIEWS = f"""CREATE VIEW clicks AS FROM 'clicks.parquet'; CREATE VIEW orders AS FROM 'orders.parquet';
    CREATE VIEW sentences AS SELECT id, {SENTENCE} AS sentence FROM clicks;"""

INPUTS = [
    Input("clicks", tables.CLICK, "json", "SELECT user_id, to_json(clicks) FROM clicks"),
    Input("orders", tables.ORDER, "json", "SELECT id, to_json(orders) FROM orders"),
    Input("sentences", "sentence STRING", "raw", "SELECT id, sentence FROM sentences"),
]

JOBS = [
    Job("copy", tables.CLICK.removesuffix(f", {tables.WATERMARK}"), "SELECT * FROM clicks", Feed.event_of_click),
    Job("filter", "id BIGINT, user_id BIGINT, country STRING, url STRING, os STRING", beside_flink.QUERIES["filter"], Feed.event_of_click),
    Job(
        "word-count",
        "word STRING, n BIGINT",
        "SELECT word, count(*) AS n FROM sentences CROSS JOIN UNNEST(split(lower(sentence), ' ')) AS words (word) GROUP BY word",
        Feed.newly_counted_events,
        key="word",
    ),
    Job(
        "window",
        "window_start TIMESTAMP(3), product_id BIGINT, n BIGINT, slowest INT",
        """SELECT window_start, product_id, count(*) AS n, max(millis) AS slowest
        FROM TABLE(TUMBLE(TABLE clicks, DESCRIPTOR(ts), INTERVAL '10' MINUTE)) GROUP BY window_start, window_end, product_id""",
        Feed.event_that_closed_window,
        """SELECT time_bucket(INTERVAL 10 MINUTE, ts) AS window_start, product_id, count(*) AS n, max(millis) AS slowest
        FROM clicks GROUP BY ALL""",
    ),
    Job(
        "join",
        "id BIGINT, url STRING, order_id BIGINT, total DECIMAL(10, 2)",
        """SELECT c.id, c.url, o.id AS order_id, o.total
        FROM clicks c JOIN orders o ON o.click_id = c.id AND o.ts BETWEEN c.ts AND c.ts + INTERVAL '10' MINUTE""",
        Feed.event_of_click,
    ),
]
