-- In Flink's dialect a row is emitted when the watermark has reached its time and the input pauses. Later rows of that time still count.

SET 'dialect' = 'flink';
CREATE TABLE t (k STRING, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory');
CREATE TABLE names (k STRING, name STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'memory');
CREATE TABLE joined (v INT, name STRING) WITH ('connector' = 'memory');
CREATE TABLE matches (a INT, b INT) WITH ('connector' = 'memory');
CREATE TABLE sums (total INT) WITH ('connector' = 'memory');
CREATE TABLE firsts (v INT) WITH ('connector' = 'memory');

INSERT INTO joined SELECT v, name FROM t JOIN names FOR SYSTEM_TIME AS OF t.ts ON t.k = names.k;
INSERT INTO matches SELECT x, y FROM t MATCH_RECOGNIZE (
  PARTITION BY k ORDER BY ts MEASURES A.v AS x, B.v AS y AFTER MATCH SKIP PAST LAST ROW PATTERN (A B) DEFINE B AS B.v > A.v
);
INSERT INTO sums SELECT sum(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '1' MINUTE PRECEDING) FROM t;
INSERT INTO firsts SELECT v FROM (SELECT *, row_number() OVER (PARTITION BY v ORDER BY ts) AS r FROM t) WHERE r = 1;

INSERT INTO names VALUES ('a', 'Ann', '2026-01-01 09:00:00'), ('b', 'Bob', '2026-01-01 11:00:00');
INSERT INTO t VALUES ('a', 1, '2026-01-01 09:59:00'), ('a', 2, '2026-01-01 10:00:00');
ASSERT TABLE joined IS VALUES (1, 'Ann');
TICK;
ASSERT TABLE joined IS VALUES (1, 'Ann'), (2, 'Ann');
ASSERT TABLE matches IS VALUES (1, 2);
ASSERT TABLE sums IS VALUES (1), (3);
ASSERT TABLE firsts IS VALUES (1), (2);

INSERT INTO t VALUES ('a', 3, '2026-01-01 10:00:00');
TICK;
TICK;
TICK;
INSERT INTO t VALUES ('a', 4, '2026-01-01 10:00:00');
ASSERT TABLE joined (v) IS VALUES (1), (2), (3), (4);
ASSERT TABLE matches IS VALUES (1, 2), (3, 4);
ASSERT TABLE sums IS VALUES (1), (3), (6), (10);
ASSERT TABLE firsts IS VALUES (1), (2), (3), (4);
