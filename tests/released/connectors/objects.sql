-- Files in an object store: parts that are published with each checkpoint, and rows that wait in checkpoints.
SET 'pipeline.name' = 'objects';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE numbers (id BIGINT, txt AS 'row ' || CAST(id AS STRING)) WITH (
  'connector' = 'datagen', 'number-of-rows' = '60', 'splits' = '1', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1'
);
CREATE TABLE rolled (id BIGINT, txt STRING) WITH (
  'connector' = 'file', 'path' = 'gs://bucket/rolled/', 'format' = 'json', 'sink.rolling.interval' = '1ms',
  'gs.endpoint' = '$ADDRESS', 'gs.service-account-key' = '{"disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""}'
);
CREATE TABLE held (id BIGINT, txt STRING) WITH (
  'connector' = 'file', 'path' = 'gs://bucket/held/', 'format' = 'json', 'sink.rolling.interval' = 'off',
  'gs.endpoint' = '$ADDRESS', 'gs.service-account-key' = '{"disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""}'
);

INSERT INTO rolled SELECT * FROM numbers;
INSERT INTO held SELECT * FROM numbers;
