-- Delta tables: one that has a commit with a marker for each checkpoint, and one whose rows wait in checkpoints.
SET 'pipeline.name' = 'delta';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE numbers (id BIGINT, txt AS 'row ' || CAST(id AS STRING)) WITH (
  'connector' = 'datagen', 'number-of-rows' = '60', 'splits' = '1', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1'
);
CREATE TABLE rolled (id BIGINT, txt STRING) WITH ('connector' = 'delta', 'path' = 'rolled', 'sink.rolling.interval' = '1ms');
CREATE TABLE held (id BIGINT, txt STRING) WITH ('connector' = 'delta', 'path' = 'held', 'sink.rolling.interval' = 'off');

INSERT INTO rolled SELECT * FROM numbers;
INSERT INTO held SELECT * FROM numbers;
