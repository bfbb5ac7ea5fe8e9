-- A folder whose parts have no markers. The run that goes on must not take them for another writer's, and replace them.
SET 'pipeline.name' = 'written_at_least_once';
SET 'checkpoint_store' = 'store';
SET 'checkpoint_interval' = '500ms';

CREATE TABLE numbers (id BIGINT) WITH (
  'connector' = 'datagen', 'number-of-rows' = '300', 'rows-per-second' = '200', 'splits' = '1', 'fields.id.kind' = 'sequence'
);

CREATE TABLE copied WITH (
  'connector' = 'file', 'path' = 'out/copied/', 'format' = 'json', 'sink.rolling.interval' = '1ms',
  'delivery' = 'at-least-once', 'sink.overwrite' = 'true'
) AS SELECT id FROM numbers;
