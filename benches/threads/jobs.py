"""The jobs, their tables, and the targets that they write."""

import re
from dataclasses import dataclass
from typing import Literal

from tables import WATERMARK

Target = Literal["topic", "view", "delta", "delta-by-day", "iceberg"]


@dataclass(frozen=True)
class Input:
    """A topic with some columns of one of the everyday jobs' files."""

    name: str
    columns: str
    key: str
    constraint: str = ""

    @property
    def declaration(self) -> str:
        return ", ".join(filter(None, [self.columns, WATERMARK, self.constraint]))


INPUTS = [
    Input("clicks", "id BIGINT, ts TIMESTAMP(3), user_id BIGINT, kind STRING, url STRING, product_id BIGINT, amount DECIMAL(10, 2)", "id"),
    Input("orders", "id BIGINT, click_id BIGINT, ts TIMESTAMP(3), total DECIMAL(10, 2)", "id"),
    Input("rates", "currency STRING, ts TIMESTAMP(3), rate DECIMAL(10, 4)", "ts", "PRIMARY KEY (currency) NOT ENFORCED"),
]


@dataclass(frozen=True)
class Job:
    name: str
    columns: str
    query: str
    key: str = ""
    target: Target = "topic"

    @property
    def inputs(self) -> list[Input]:
        return [table for table in INPUTS if re.search(rf"\b{table.name}\b", self.query)]


MONEY = "DECIMAL(20, 2)"
TOTALS = "SELECT user_id, count(*) AS n, sum(amount) AS total FROM clicks GROUP BY user_id"
TOTALS_COLUMNS = f"user_id BIGINT, n BIGINT, total {MONEY}"
COPY = "SELECT id, url, amount, CAST(ts AS DATE) FROM clicks"
COPY_COLUMNS = f"id BIGINT, url STRING, amount {MONEY}, day DATE"

JOBS = [
    Job("filter", "id BIGINT, url STRING", "SELECT id, upper(url) FROM clicks WHERE kind <> 'view'"),
    Job(
        "word-count",
        "word STRING, n BIGINT",
        "SELECT word, count(*) FROM clicks CROSS JOIN UNNEST(split(url, '/')) AS words (word) GROUP BY word",
        key="word",
    ),
    Job(
        "window",
        "minute TIMESTAMP(3), product_id BIGINT, n BIGINT",
        "SELECT window_start, product_id, count(*) FROM tumble(clicks, ts, INTERVAL '1' MINUTE) GROUP BY window_start, product_id",
    ),
    Job("hot-key", f"kind STRING, total {MONEY}", "SELECT kind, sum(amount) FROM clicks GROUP BY kind", key="kind"),
    Job(
        "join",
        f"id BIGINT, url STRING, total {MONEY}",
        "SELECT o.id, c.url, o.total FROM clicks c JOIN orders o ON o.click_id = c.id AND o.ts BETWEEN c.ts AND c.ts + INTERVAL '1' MINUTE",
    ),
    Job(
        "daily-users",
        "day TIMESTAMP(3), users BIGINT",
        "SELECT window_start, count(DISTINCT user_id) FROM tumble(clicks, ts, INTERVAL '1' DAY) GROUP BY window_start",
    ),
    Job(
        "leaderboard",
        f"place BIGINT, user_id BIGINT, total {MONEY}",
        f"SELECT row_number() OVER (ORDER BY total DESC, user_id) AS place, user_id, total FROM ({TOTALS}) QUALIFY place <= 10",
        key="place",
    ),
    Job(
        "enrich",
        "id BIGINT, url STRING, price DECIMAL(30, 6)",
        """SELECT /*+ BROADCAST(r) */ c.id, c.url, c.amount * r.rate
        FROM (SELECT *, CASE WHEN kind = 'view' THEN 'C0' ELSE 'C' || CAST(id % 30 AS STRING) END AS currency FROM clicks) c
        JOIN rates FOR SYSTEM_TIME AS OF c.ts AS r ON c.currency = r.currency""",
    ),
    Job("view", "", TOTALS, target="view"),
    Job("delta", COPY_COLUMNS, COPY, target="delta"),
    Job("delta-by-day", COPY_COLUMNS, COPY, target="delta-by-day"),
    Job("iceberg-upsert", TOTALS_COLUMNS, TOTALS, key="user_id", target="iceberg"),
]
