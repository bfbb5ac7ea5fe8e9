-- EMIT CHANGES updates the results of open windows, and leaves those of closed ones alone.

SET 'state_ttl' = '3 hours';
CREATE TABLE t (k STRING, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '20' MINUTE) WITH ('connector' = 'memory');
CREATE TABLE hours (k STRING, s TIMESTAMP(3), best INT, PRIMARY KEY (k, s) NOT ENFORCED) WITH ('connector' = 'memory');
CREATE TABLE sessions (k STRING, s TIMESTAMP(3), n BIGINT, PRIMARY KEY (k, s) NOT ENFORCED) WITH ('connector' = 'memory');
CREATE TABLE late (v INT) WITH ('connector' = 'memory');
CREATE TABLE named (name STRING, s TIMESTAMP(3), n BIGINT) WITH ('connector' = 'memory');
CREATE TABLE pairs (a INT, b INT) WITH ('connector' = 'memory');
CREATE TABLE rollup_of_hours (k STRING, n BIGINT) WITH ('connector' = 'memory');
CREATE TABLE newest (total BIGINT) WITH ('connector' = 'memory');
CREATE VIEW names (k, name) AS VALUES ('a', 'Ann');
CREATE VIEW by_hour AS SELECT * FROM tumble(t, ts, INTERVAL '1' HOUR);

CREATE MATERIALIZED VIEW counts AS SELECT k, window_start AS s, count(*) AS n FROM by_hour GROUP BY k, window_start EMIT CHANGES;
CREATE MATERIALIZED VIEW leaders AS SELECT k, n FROM counts QUALIFY row_number() OVER (PARTITION BY s ORDER BY n DESC, k) = 1;

INSERT INTO hours SELECT k, window_start, max(v) FROM by_hour GROUP BY k, window_start EMIT CHANGES LATE INTO late;
INSERT INTO sessions SELECT k, session_start(ts, INTERVAL '10' MINUTE), count(*) FROM t
GROUP BY k, session(ts, INTERVAL '10' MINUTE) EMIT CHANGES;
INSERT INTO named SELECT name, s, n FROM counts JOIN names USING (k);
INSERT INTO pairs SELECT a.v, b.v FROM (SELECT * FROM by_hour WHERE v = 1) a FULL JOIN (SELECT * FROM by_hour WHERE v > 3) b
ON a.window_start = b.window_start AND a.window_end = b.window_end EMIT CHANGES;
INSERT INTO rollup_of_hours SELECT k, count(*) FROM by_hour GROUP BY window_start, window_end, ROLLUP (k) EMIT CHANGES;
INSERT INTO newest SELECT sum(v)
FROM tumble((SELECT * FROM t QUALIFY row_number() OVER (PARTITION BY k ORDER BY ts DESC) = 1), ts, INTERVAL '1' HOUR)
GROUP BY window_start EMIT CHANGES;

INSERT INTO t VALUES ('a', 1, '2026-01-01 10:00:00'), ('a', 3, '2026-01-01 10:15:00');
ASSERT CHANGELOG OF hours IS VALUES ('+I', 'a', '2026-01-01 10:00:00', 3);
ASSERT CHANGELOG OF sessions IS VALUES ('+I', 'a', '2026-01-01 10:00:00', 1), ('+I', 'a', '2026-01-01 10:15:00', 1);
ASSERT TABLE pairs IS VALUES (1, NULL);
ASSERT TABLE newest IS VALUES (3);

-- the row of 'a' joins two sessions, and leaves the maximum as it is
INSERT INTO t VALUES ('a', 2, '2026-01-01 10:08:00'), ('b', 4, '2026-01-01 10:10:00');
ASSERT CHANGELOG OF hours IS VALUES ('+I', 'b', '2026-01-01 10:00:00', 4);
ASSERT TABLE sessions IS VALUES ('a', '2026-01-01 10:00:00', 3), ('b', '2026-01-01 10:10:00', 1);
ASSERT TABLE rollup_of_hours IS VALUES ('a', 3), ('b', 1), (NULL, 4);
ASSERT VIEW leaders IS VALUES ('a', 3);

ADVANCE WATERMARK TO TIMESTAMP '2026-01-01 11:00:00';
INSERT INTO t VALUES ('a', 9, '2026-01-01 10:30:00'), ('b', 5, '2026-01-01 11:10:00');
TICK;
TICK;
ASSERT CHANGELOG OF hours IS VALUES ('+I', 'b', '2026-01-01 11:00:00', 5);
ASSERT TABLE late IS VALUES (9);
ASSERT TABLE pairs IS VALUES (1, 4), (NULL, 5);
ASSERT TABLE newest IS VALUES (7), (5);
ASSERT VIEW leaders IS VALUES ('a', 3), ('b', 1);

-- the time to live counts from the end of a window, and applies to views but not to sinks
ADVANCE WATERMARK TO TIMESTAMP '2026-01-01 14:00:00';
ASSERT VIEW counts IS VALUES ('b', '2026-01-01 11:00:00', 1);
ASSERT VIEW leaders IS VALUES ('b', 1);
ASSERT TABLE named IS VALUES ('Ann', '2026-01-01 10:00:00', 3);
ASSERT CHANGELOG OF hours IS EMPTY;
