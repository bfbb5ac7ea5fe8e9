-- Files: parts that are published with each checkpoint, and rows that wait in checkpoints for their Parquet part or their single file.
SET 'pipeline.name' = 'files';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE numbers (id BIGINT, txt AS 'row ' || CAST(id AS STRING)) WITH (
  'connector' = 'datagen', 'number-of-rows' = '60', 'splits' = '1', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1'
);
CREATE TABLE rolled (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'out/rolled/', 'format' = 'json', 'sink.rolling.interval' = '1ms');
CREATE TABLE held (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'held/', 'format' = 'parquet');
CREATE TABLE single (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'single.csv', 'format' = 'csv');

INSERT INTO rolled SELECT * FROM numbers;
INSERT INTO held SELECT * FROM numbers;
INSERT INTO single SELECT * FROM numbers;
