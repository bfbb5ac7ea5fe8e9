"""A pipeline for each kind of state. A generator fills the state, and the result of each probe depends on a stored row."""

from collections.abc import Callable
from dataclasses import dataclass

PROBE_VALUE = -100

# A new version changes the query of `stamped`. A change of the watched query would write its results again, like doubled probes.
TABLES = """
SET 'checkpoint_interval' = '1 s';
SET 'unbounded_state' = 'true';
CREATE TABLE numbers (k BIGINT) WITH (
  'connector' = 'datagen', 'fields.k.kind' = 'sequence', 'fields.k.start' = '1', 'fields.k.end' = '{keys}');
CREATE TABLE probes (k BIGINT, v BIGINT) WITH ({kafka}, 'topic' = 'probes');
CREATE TABLE results (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ({kafka}, 'topic' = 'results');
CREATE VIEW entries AS SELECT k, k % 9 + 1 AS v FROM numbers UNION ALL SELECT k, v FROM probes;
CREATE VIEW stored AS SELECT k, v FROM entries WHERE v > 0;
CREATE MATERIALIZED VIEW filled AS SELECT count(k) AS n FROM numbers;
CREATE TABLE stamped (k BIGINT, stamp BIGINT) WITH ({kafka}, 'topic' = 'stamped');
INSERT INTO stamped SELECT k, v * {version} FROM probes;
"""

NEW_VIEW = "CREATE MATERIALIZED VIEW digest AS SELECT count(k) AS n, max(md5(CAST(k AS STRING))) AS greatest FROM numbers;"


def sum_with_stored(key: int) -> int:
    return key % 9 + 1 + PROBE_VALUE


@dataclass(frozen=True)
class Job:
    name: str
    # Only the results of probes are negative.
    statement: str
    expected: Callable[[int], int] = sum_with_stored
    # Such a job drops a probe of a stored key, so each probe is followed by one of a new key.
    drops_known_keys: bool = False
    is_view: bool = False

    def definition(self, keys: int, broker: str, version: int) -> str:
        kafka = f"'connector' = 'kafka', 'properties.bootstrap.servers' = '{broker}', 'format' = 'json'"
        return f"{TABLES.format(keys=keys, kafka=kafka, version=version)}{self.statement};\n"


JOBS = [
    Job("aggregate", "INSERT INTO results SELECT k, sum(v) FROM entries GROUP BY k HAVING sum(v) < 0"),
    Job(
        "inner-join",
        """INSERT INTO results SELECT l.k, l.v + r.v FROM entries l JOIN stored r ON l.k = r.k
        WHERE l.v + r.v < 0""",
    ),
    Job(
        "left-join",
        """INSERT INTO results SELECT l.k, l.v + r.v FROM entries l LEFT JOIN stored r ON l.k = r.k
        WHERE l.v + coalesce(r.v, 0) < 0""",
    ),
    Job(
        "top-n",
        """INSERT INTO results SELECT k, place FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY v DESC) AS place FROM entries)
        WHERE place <= 3 AND v < 0 ON CONFLICT DO DEDUPLICATE""",
        expected=lambda _: 2,
    ),
    Job(
        "deduplication",
        """INSERT INTO results SELECT k, v FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY proctime()) AS place FROM entries)
        WHERE place = 1 AND v < 0""",
        expected=lambda _: PROBE_VALUE,
        drops_known_keys=True,
    ),
    Job("view", "CREATE MATERIALIZED VIEW totals AS SELECT k, sum(v) AS v FROM entries GROUP BY k", is_view=True),
]
