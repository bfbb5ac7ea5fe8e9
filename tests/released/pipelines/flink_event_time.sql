-- Flink's dialect, by event time: OVER with each kind of frame, first rows, current_watermark, a final ORDER BY. Some rows are late.
SET 'dialect' = 'flink';
SET 'pipeline.name' = 'flink_event_time';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';

CREATE TABLE readings (id BIGINT, sensor INT, v BIGINT, name STRING, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '2' SECOND) WITH (
  'connector' = 'datagen', 'number-of-rows' = '500', 'splits' = '1', 'seed' = '11',
  'fields.id.kind' = 'sequence', 'fields.sensor.min' = '1', 'fields.sensor.max' = '8', 'fields.v.min' = '0', 'fields.v.max' = '100',
  'fields.name.kind' = 'words', 'fields.name.words' = '1', 'fields.name.vocabulary' = '20',
  'fields.at.kind' = 'time', 'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '50 ms', 'fields.at.disorder' = '3 s'
);

CREATE TABLE ranged WITH ('connector' = 'file', 'path' = 'out/ranged/', 'format' = 'json') AS
SELECT id, sum(v) OVER w AS total, max(name) OVER w AS most FROM readings
WINDOW w AS (PARTITION BY sensor ORDER BY at RANGE BETWEEN INTERVAL '3' SECOND PRECEDING AND CURRENT ROW);
CREATE TABLE counted WITH ('connector' = 'file', 'path' = 'out/counted/', 'format' = 'json') AS
SELECT id, sum(v) OVER (PARTITION BY sensor, name ORDER BY at ROWS BETWEEN 2 PRECEDING AND CURRENT ROW) AS total FROM readings;
CREATE TABLE running WITH ('connector' = 'file', 'path' = 'out/running/', 'format' = 'json') AS
SELECT id, sum(v) OVER (ORDER BY at) AS total FROM readings;
CREATE TABLE lagged WITH ('connector' = 'file', 'path' = 'out/lagged/', 'format' = 'json') AS
SELECT id, lag(v, 2) OVER (PARTITION BY sensor ORDER BY at) AS earlier FROM readings;
CREATE TABLE firsts WITH ('connector' = 'file', 'path' = 'out/firsts/', 'format' = 'debezium-json') AS
SELECT v, id FROM (SELECT *, row_number() OVER (PARTITION BY v ORDER BY at) AS n FROM readings) WHERE n = 1;
CREATE TABLE marked WITH ('connector' = 'file', 'path' = 'out/marked/', 'format' = 'json') AS
SELECT id, current_watermark(at) AS mark FROM readings;
CREATE TABLE timely WITH ('connector' = 'file', 'path' = 'out/timely/', 'format' = 'debezium-json') AS
SELECT sensor, count(*) AS n FROM readings WHERE current_watermark(at) IS NULL OR at > current_watermark(at) GROUP BY sensor;
CREATE TABLE sessions WITH ('connector' = 'file', 'path' = 'out/sessions/', 'format' = 'json') AS
SELECT window_start, window_time, sensor, count(*) AS n
FROM TABLE(SESSION(TABLE readings PARTITION BY sensor, DESCRIPTOR(at), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, window_time, sensor;
CREATE TABLE sorted_names WITH ('connector' = 'file', 'path' = 'out/sorted_names/', 'format' = 'json') AS
SELECT name, sum(v) AS total FROM readings GROUP BY name ORDER BY total DESC, name;
