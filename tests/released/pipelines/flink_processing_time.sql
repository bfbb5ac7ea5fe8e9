-- Flink's dialect, by processing time: deduplication, first rows, OVER, a pattern, windows, a join with a table as it is.
-- Rows of one epoch have the same time and are ordered by id, so no result depends on the clock.
SET 'dialect' = 'flink';
SET 'pipeline.name' = 'flink_processing_time';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';

CREATE TABLE clicks (id BIGINT, sensor INT, v BIGINT, seen AS PROCTIME()) WITH (
  'connector' = 'datagen', 'number-of-rows' = '500', 'splits' = '1', 'seed' = '12',
  'fields.id.kind' = 'sequence', 'fields.sensor.min' = '1', 'fields.sensor.max' = '8', 'fields.v.min' = '0', 'fields.v.max' = '100'
);

CREATE TABLE deduplicated WITH ('connector' = 'file', 'path' = 'out/deduplicated/', 'format' = 'json') AS
SELECT v, id FROM (SELECT *, row_number() OVER (PARTITION BY v ORDER BY seen) AS n FROM clicks) WHERE n = 1;
CREATE TABLE first_three WITH ('connector' = 'file', 'path' = 'out/first_three/', 'format' = 'json') AS
SELECT sensor, v, id, n FROM (SELECT *, row_number() OVER (PARTITION BY sensor, v % 20 ORDER BY seen, id) AS n FROM clicks) WHERE n <= 3;
CREATE TABLE first_of_all WITH ('connector' = 'file', 'path' = 'out/first_of_all/', 'format' = 'json') AS
SELECT id, n FROM (SELECT *, row_number() OVER (ORDER BY seen, id) AS n FROM clicks WHERE v < 10) WHERE n <= 40;
CREATE TABLE newest WITH ('connector' = 'file', 'path' = 'out/newest/', 'format' = 'debezium-json') AS
SELECT v, id FROM (SELECT *, row_number() OVER (PARTITION BY v ORDER BY seen DESC, id DESC) AS n FROM clicks) WHERE n = 1;
CREATE TABLE counted WITH ('connector' = 'file', 'path' = 'out/counted/', 'format' = 'json') AS
SELECT id, sum(v) OVER (PARTITION BY sensor ORDER BY seen, id ROWS BETWEEN 3 PRECEDING AND CURRENT ROW) AS total FROM clicks;
CREATE TABLE rises WITH ('connector' = 'file', 'path' = 'out/rises/', 'format' = 'json') AS
SELECT * FROM clicks MATCH_RECOGNIZE (
  PARTITION BY sensor ORDER BY seen, id MEASURES low.id AS began, high.id AS ended
  PATTERN (low middle*? high) DEFINE low AS low.v < 20, high AS high.v > 80);
CREATE TABLE windowed WITH ('connector' = 'file', 'path' = 'out/windowed/', 'format' = 'debezium-json') AS
SELECT sensor, sum(n) AS n
FROM (SELECT sensor, count(*) AS n FROM TABLE(TUMBLE(TABLE clicks, DESCRIPTOR(seen), INTERVAL '1' HOUR)) GROUP BY window_start, window_end, sensor)
GROUP BY sensor;
CREATE VIEW sensors AS SELECT sensor, count(*) AS n FROM clicks GROUP BY sensor;
CREATE TABLE as_known WITH ('connector' = 'file', 'path' = 'out/as_known/', 'format' = 'json') AS
SELECT c.id, s.n FROM clicks AS c
JOIN sensors FOR SYSTEM_TIME AS OF c.seen AS s ON c.sensor = s.sensor;
