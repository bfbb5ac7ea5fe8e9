-- ORDER BY event time, which is a step of its own only where the input does not end.
-- It is stopped when it has written 300 rows.
SET 'pipeline.name' = 'endless';
SET 'checkpoint_store' = 'store';
SET 'checkpoint_interval' = '100ms';
SET 'tick' = '20ms';

CREATE TABLE readings (id BIGINT, v BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '10' SECOND) WITH (
  'connector' = 'datagen', 'rows-per-second' = '400', 'splits' = '1', 'seed' = '13',
  'fields.id.kind' = 'sequence', 'fields.v.min' = '0', 'fields.v.max' = '100',
  'fields.at.kind' = 'time', 'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '100 ms', 'fields.at.disorder' = '5 s'
);

CREATE TABLE sorted_readings WITH ('connector' = 'file', 'path' = 'out/sorted_readings/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS
SELECT at, id, v FROM readings WHERE id < 300 ORDER BY at, id;
