-- State that 0.4.0 has introduced: open windows, a temporal filter, inputs that are projections of a GROUP BY, joins on one key in a chosen order,
-- and incremental aggregates. Once they spill, the joins, the ranking and the view have indexes.
SET 'pipeline.name' = 'indexed';
SET 'checkpoint_store' = 'store';
SET 'temporal_filters' = 'true';

CREATE TABLE readings (id BIGINT, sensor INT, v BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '2' SECOND) WITH (
  'connector' = 'datagen', 'number-of-rows' = '400', 'splits' = '1', 'seed' = '40',
  'fields.id.kind' = 'sequence', 'fields.sensor.min' = '1', 'fields.sensor.max' = '8', 'fields.v.min' = '1', 'fields.v.max' = '100',
  'fields.at.kind' = 'time', 'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '50 ms', 'fields.at.disorder' = '1 s'
);
CREATE VIEW counts AS SELECT v, count(*) AS n FROM readings GROUP BY v;
CREATE VIEW newest AS SELECT v, max(id) AS id FROM readings GROUP BY v;
CREATE VIEW sums AS SELECT v, sum(sensor) AS total FROM readings GROUP BY v;
CREATE MATERIALIZED VIEW served AS SELECT v, n FROM counts;

CREATE TABLE open_windows WITH ('connector' = 'file', 'path' = 'out/open_windows/', 'format' = 'debezium-json') AS
SELECT window_start, sensor, sum(v) AS total FROM tumble(readings, at, INTERVAL '10' SECOND) GROUP BY window_start, sensor EMIT CHANGES;
CREATE TABLE open_sessions WITH ('connector' = 'file', 'path' = 'out/open_sessions/', 'format' = 'debezium-json') AS
SELECT window_start, window_end, sensor, count(*) AS n
FROM TABLE(SESSION(TABLE readings PARTITION BY sensor, DESCRIPTOR(at), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, sensor EMIT CHANGES;
CREATE TABLE open_leaders WITH ('connector' = 'file', 'path' = 'out/open_leaders/', 'format' = 'debezium-json') AS
SELECT window_start, sensor FROM (
  SELECT window_start, sensor, row_number() OVER (PARTITION BY window_start, window_end ORDER BY total DESC, sensor) AS place
  FROM (SELECT window_start, window_end, sensor, sum(v) AS total FROM tumble(readings, at, INTERVAL '8' SECOND) GROUP BY window_start, window_end, sensor)
) WHERE place <= 2 EMIT CHANGES;
CREATE TABLE recent WITH ('connector' = 'file', 'path' = 'out/recent/', 'format' = 'debezium-json') AS
SELECT sensor, count(*) AS n FROM readings WHERE at > now() - INTERVAL '36500' DAY GROUP BY sensor;
CREATE TABLE joined WITH ('connector' = 'file', 'path' = 'out/joined/', 'format' = 'debezium-json') AS
SELECT c.v, c.n, l.id, s.total FROM counts AS c JOIN newest AS l ON c.v = l.v JOIN sums AS s ON c.v = s.v;
CREATE TABLE ranked WITH ('connector' = 'file', 'path' = 'out/ranked/', 'format' = 'debezium-json') AS
SELECT v, place FROM (SELECT v, row_number() OVER (PARTITION BY v % 3 ORDER BY n DESC, v) AS place FROM counts) WHERE place <= 3;
CREATE TABLE spreads WITH ('connector' = 'file', 'path' = 'out/spreads/', 'format' = 'debezium-json') AS
SELECT v % 4 AS part, min(total) AS least, median(total) AS middle, avg(CAST(total AS DOUBLE)) AS mean FROM sums GROUP BY v % 4;
CREATE TABLE rolled_up WITH ('connector' = 'file', 'path' = 'out/rolled_up/', 'format' = 'debezium-json') AS
SELECT sensor, v % 2 AS odd, count(*) AS n FROM readings GROUP BY ROLLUP (sensor, v % 2);
