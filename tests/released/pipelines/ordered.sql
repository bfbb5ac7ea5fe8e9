-- Highwater's dialect: OVER by event time and by processing time, patterns, current_watermark, sorted results, a join without a window.
SET 'pipeline.name' = 'ordered';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';

CREATE TABLE readings (id BIGINT, sensor INT, v BIGINT, name STRING, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '2' SECOND) WITH (
  'connector' = 'datagen', 'number-of-rows' = '500', 'splits' = '1', 'seed' = '11',
  'fields.id.kind' = 'sequence', 'fields.sensor.min' = '1', 'fields.sensor.max' = '8', 'fields.v.min' = '0', 'fields.v.max' = '100',
  'fields.name.kind' = 'words', 'fields.name.words' = '1', 'fields.name.vocabulary' = '20',
  'fields.at.kind' = 'time', 'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '50 ms', 'fields.at.disorder' = '3 s'
);
CREATE TABLE clicks (id BIGINT, sensor INT, v BIGINT, seen AS PROCTIME()) WITH (
  'connector' = 'datagen', 'number-of-rows' = '500', 'splits' = '1', 'seed' = '12',
  'fields.id.kind' = 'sequence', 'fields.sensor.min' = '1', 'fields.sensor.max' = '8', 'fields.v.min' = '0', 'fields.v.max' = '100'
);

CREATE TABLE ranged WITH ('connector' = 'file', 'path' = 'out/ranged/', 'format' = 'debezium-json') AS
SELECT id, sum(v) OVER (PARTITION BY sensor ORDER BY at RANGE BETWEEN INTERVAL '3' SECOND PRECEDING AND CURRENT ROW) AS total
FROM readings WHERE sensor <= 3;
CREATE TABLE counted WITH ('connector' = 'file', 'path' = 'out/counted/', 'format' = 'debezium-json') AS
SELECT id, sum(v) OVER (PARTITION BY sensor ORDER BY seen, id ROWS BETWEEN 3 PRECEDING AND CURRENT ROW) AS total
FROM clicks WHERE sensor <= 3;
CREATE TABLE deduplicated WITH ('connector' = 'file', 'path' = 'out/deduplicated/', 'format' = 'json') AS
SELECT v, id FROM clicks QUALIFY row_number() OVER (PARTITION BY v ORDER BY seen) = 1;
CREATE TABLE falls WITH ('connector' = 'file', 'path' = 'out/falls/', 'format' = 'json') AS
SELECT * FROM readings MATCH_RECOGNIZE (
  PARTITION BY sensor ORDER BY at MEASURES high.id AS began, min(low.v) AS lowest, back.id AS ended
  AFTER MATCH SKIP PAST LAST ROW PATTERN (high low+ back) WITHIN INTERVAL '4' SECOND
  DEFINE low AS low.v < high.v, back AS back.v >= high.v);
CREATE TABLE overlapping WITH ('connector' = 'file', 'path' = 'out/overlapping/', 'format' = 'json') AS
SELECT * FROM readings MATCH_RECOGNIZE (
  ORDER BY at MEASURES FIRST(low.id) AS began, count(middle.id) AS others, high.name AS name
  PATTERN (low{2} middle*? high) DEFINE low AS low.v < 40, high AS high.v > 95);
CREATE TABLE behind WITH ('connector' = 'file', 'path' = 'out/behind/', 'format' = 'json') AS
SELECT id, current_watermark(at) AS mark FROM readings WHERE at < current_watermark(at) + INTERVAL '1' SECOND;
CREATE TABLE sorted_rows WITH ('connector' = 'file', 'path' = 'out/sorted_rows/', 'format' = 'json') AS
SELECT id, name FROM readings WHERE v < 20 ORDER BY name DESC, id;
CREATE TABLE sorted_greatest (v BIGINT, id BIGINT) WITH ('connector' = 'file', 'path' = 'out/sorted_greatest/', 'format' = 'json');
INSERT INTO sorted_greatest SELECT v, id FROM readings ORDER BY v DESC, id LIMIT 20 EMIT FINAL;
CREATE TABLE pairs WITH ('connector' = 'file', 'path' = 'out/pairs/', 'format' = 'json') AS
SELECT r.id AS reading, c.id AS click FROM readings AS r JOIN clicks AS c ON r.v = c.v AND r.sensor = c.sensor;
