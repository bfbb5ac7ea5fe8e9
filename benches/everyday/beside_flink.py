"""Times the same SQL text over the same bytes in Highwater and in Flink."""

from pathlib import Path

import jvm
import tables
from beside_duckdb import Setup
from processes import highwater, measure, median

QUERIES = {
    "filter": """SELECT id, user_id, lower(country) AS country, url, device.os AS os FROM clicks
        WHERE kind <> 'search' AND millis > 100""",
    "over": """SELECT id, sum(amount) OVER (
        PARTITION BY user_id ORDER BY ts RANGE BETWEEN INTERVAL '1' HOUR PRECEDING AND CURRENT ROW) AS total FROM clicks""",
    "pattern": """SELECT * FROM clicks MATCH_RECOGNIZE (PARTITION BY user_id ORDER BY ts MEASURES a.id AS put, b.id AS bought
        AFTER MATCH SKIP PAST LAST ROW PATTERN (a b) WITHIN INTERVAL '30' MINUTE
        DEFINE a AS a.kind = 'cart', b AS b.kind = 'buy')""",
    "sessions": """SELECT user_id, window_start, count(*) AS n
        FROM TABLE(SESSION(TABLE clicks PARTITION BY user_id, DESCRIPTOR(ts), INTERVAL '30' MINUTE))
        GROUP BY user_id, window_start, window_end""",
    "totals": """SELECT user_id, count(*) AS n, sum(amount) AS total, count(DISTINCT product_id) AS things
        FROM clicks GROUP BY user_id""",
    "tumble": """SELECT window_start, product_id, count(*) AS n, sum(amount) AS total
        FROM TABLE(TUMBLE(TABLE clicks, DESCRIPTOR(ts), INTERVAL '10' MINUTE)) GROUP BY window_start, window_end, product_id""",
}


def over_file(query: str, setup: Setup) -> str:
    source = f"'connector' = 'filesystem', 'path' = {tables.quoted(setup.data / 'clicks.jsonl')}, 'format' = 'json'"
    return jvm.script(
        [f"CREATE TABLE clicks ({tables.CLICK}) WITH ({source})", f"CREATE TABLE results WITH ('connector' = 'blackhole') AS {query}"]
    )


def race(query: str, setup: Setup, libraries: Path, folder: Path) -> tuple[float, float]:
    """The CPU seconds of Highwater's whole process, and of Flink's second run in one JVM without its planning."""
    script = over_file(query, setup)
    (folder / "job.sql").write_text(script)
    command = highwater(setup.program, "job.sql", setup.workers)
    ours = median([measure(command, folder, setup.timeout_seconds) for _ in range(setup.runs)])
    with jvm.flink(libraries, setup.workers, folder) as flink:
        _, warm = (flink.run(script, 5 * setup.timeout_seconds) for _ in range(2))
    return ours.cpu_seconds, warm.cpu_seconds
