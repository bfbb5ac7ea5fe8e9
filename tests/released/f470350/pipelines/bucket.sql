-- Archives orders as Parquet in a bucket, with a directory for each region, exactly once.
--
--   tools/stores/store.sh s3     # in another terminal: a server on this machine, which prints its address
--   export AWS_ENDPOINT_URL=http://127.0.0.1:… AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret
--   highwater run pipelines/bucket.sql
--
-- The path may also begin with gs://, az:// or hdfs://.

SET 'pipeline.name' = 'archive';
SET 'checkpoint_store' = 'checkpoints';

CREATE TABLE orders (id BIGINT, region INT, amount BIGINT, placed TIMESTAMP(3), WATERMARK FOR placed AS placed) WITH (
  'connector' = 'datagen',
  'number-of-rows' = '20000',
  'fields.id.kind' = 'sequence',
  'fields.region.min' = '1',
  'fields.region.max' = '2',
  'fields.amount.min' = '1',
  'fields.amount.max' = '500',
  'fields.placed.start' = '2026-01-01T00:00:00Z',
  'fields.placed.step' = '1 s'
);

CREATE TABLE archive (id BIGINT, region INT, amount BIGINT, placed TIMESTAMP(3)) PARTITIONED BY (region) WITH (
  'connector' = 'file',
  'path' = 's3://highwater/orders/',
  'format' = 'parquet',
  'sink.rolling.interval' = '5 min'
);

INSERT INTO archive SELECT * FROM orders;
