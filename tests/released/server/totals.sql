-- Serves the sum of the same numbers. It has event time, so that there are the metrics of watermarks.
SET 'checkpoint_interval' = '100 ms';
CREATE TABLE numbers (n BIGINT, at AS to_timestamp_ltz(n, 0), WATERMARK FOR at AS at) WITH (
  'connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true'
);
CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS n, sum(n) AS total, max(at) AS newest FROM numbers;
