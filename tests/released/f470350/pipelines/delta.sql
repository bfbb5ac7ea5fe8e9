-- Appends the revenue of each minute and region to a Delta table, exactly once. The table is created if it is missing.
--
--   highwater run pipelines/delta.sql
--
-- The path may also begin with s3://, gs://, az:// or hdfs://.

SET 'pipeline.name' = 'lake';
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

CREATE TABLE revenue (since TIMESTAMP(3), region INT, orders BIGINT, amount BIGINT) PARTITIONED BY (region) WITH (
  'connector' = 'delta',
  'path' = 'lake/revenue',
  'sink.rolling.interval' = '5 min'
);

INSERT INTO revenue
SELECT window_start, region, count(*), sum(amount)
FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(placed), INTERVAL '1' MINUTE))
GROUP BY window_start, window_end, region;
