-- Topics that share a producer and a progress topic under a prefix: one with a key, whose partitions are pinned and whose keys are in a key log,
-- and two that a column chooses.
SET 'pipeline.name' = 'routed';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE numbers (id BIGINT, txt AS 'row ' || CAST(id AS STRING)) WITH (
  'connector' = 'datagen', 'number-of-rows' = '60', 'splits' = '1', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1'
);
CREATE TABLE copies (id BIGINT, txt STRING, topic STRING METADATA) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic-pattern' = 'copies-[01]', 'format' = 'json',
  'topic.create' = 'true', 'sink.producer-group' = 'all', 'sink.id-prefix' = 'shop.'
);
CREATE TABLE kept (id BIGINT, txt STRING, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic' = 'kept', 'key.format' = 'json', 'value.format' = 'json',
  'topic.create' = 'true', 'sink.producer-group' = 'all', 'sink.id-prefix' = 'shop.'
);

INSERT INTO copies SELECT id, txt, 'copies-' || CAST(id % 2 AS STRING) FROM numbers;
-- The third checkpoint deletes the keys 11, 14, 17 and 20, which the second one has written.
INSERT INTO kept SELECT id, 'row ' || CAST(id AS STRING) FROM (SELECT id FROM numbers EXCEPT SELECT id - 10 FROM numbers WHERE id IN (21, 24, 27, 30));
