-- Flink's early fire, in a zone that is five and a half hours ahead of UTC, and by processing time.

SET 'dialect' = 'flink';
SET 'table.local-time-zone' = 'Asia/Kolkata';
SET 'table.exec.emit.early-fire.enabled' = 'true';
SET 'table.exec.emit.early-fire.delay' = '1 s';
CREATE TABLE t (k STRING, ms BIGINT, at AS to_timestamp_ltz(ms, 3), WATERMARK FOR at AS at) WITH ('connector' = 'memory');
CREATE TABLE u (k STRING, seen AS PROCTIME()) WITH ('connector' = 'memory');
CREATE TABLE leaders (s TIMESTAMP(3), k STRING, n BIGINT, PRIMARY KEY (s) NOT ENFORCED) WITH ('connector' = 'memory');
CREATE TABLE closed (n BIGINT) WITH ('connector' = 'memory');
CREATE TABLE sessions (n BIGINT) WITH ('connector' = 'memory');
CREATE TABLE minutes (n BIGINT) WITH ('connector' = 'memory');
CREATE VIEW hours AS SELECT window_start AS s, window_end AS e, k, count(*) AS n
FROM tumble(t, at, INTERVAL '1' HOUR) GROUP BY window_start, window_end, k;

INSERT INTO leaders SELECT s, k, n FROM (SELECT *, row_number() OVER (PARTITION BY s ORDER BY n DESC, k) AS r FROM hours) WHERE r = 1;
INSERT INTO closed SELECT n FROM hours EMIT ON WINDOW CLOSE;
INSERT INTO sessions SELECT count(*) FROM t GROUP BY k, session(at, INTERVAL '1' SECOND);
INSERT INTO minutes SELECT count(*) FROM u GROUP BY tumble(seen, INTERVAL '1' MINUTE);

ADVANCE TIME TO TIMESTAMP '2026-01-01 10:00:00';
INSERT INTO t VALUES ('a', 0), ('b', 0);
INSERT INTO u VALUES ('a');
ASSERT TABLE leaders IS VALUES ('1970-01-01 05:00:00', 'a', 1);
ASSERT TABLE minutes IS VALUES (1);
INSERT INTO t VALUES ('b', 1000);
INSERT INTO u VALUES ('a');
ASSERT TABLE sessions IS VALUES (1), (2);
ASSERT TABLE closed IS EMPTY;
INSERT INTO t VALUES ('a', 1800000);
TICK;
ADVANCE TIME BY INTERVAL '2' MINUTE;
INSERT INTO t VALUES ('b', 1799999);
INSERT INTO u VALUES ('a');
ASSERT TABLE leaders IS VALUES ('1970-01-01 05:00:00', 'b', 2), ('1970-01-01 06:00:00', 'a', 1);
ASSERT TABLE closed IS VALUES (1), (2);
ASSERT TABLE minutes IS VALUES (2), (1);
