-- Keeps the first payment with each ID, and drops repetitions of it for an hour of event time.
--
--   highwater run pipelines/deduplicate.sql

SET 'pipeline.name' = 'deduplicate';
SET 'state_ttl' = '1 hour';

CREATE TABLE payments (
  id STRING,
  amount BIGINT,
  paid TIMESTAMP(3),
  WATERMARK FOR paid AS paid - INTERVAL '5' SECOND
) WITH ('connector' = 'file', 'path' = 'examples/payments.jsonl', 'format' = 'json');

CREATE TABLE unique_payments (id STRING, amount BIGINT, paid TIMESTAMP(3)) WITH ('connector' = 'print');

INSERT INTO unique_payments
SELECT id, amount, paid
FROM payments
QUALIFY row_number() OVER (PARTITION BY id ORDER BY paid) = 1
EMIT ON WINDOW CLOSE;
