-- Reports each order that is not paid within 15 minutes.
--
--   highwater run pipelines/missing_event.sql

SET 'pipeline.name' = 'missing_event';

CREATE TABLE events (
  id BIGINT,
  status STRING,
  ts TIMESTAMP(3),
  WATERMARK FOR ts AS ts - INTERVAL '5' SECOND
) WITH ('connector' = 'file', 'path' = 'examples/order_events.jsonl', 'format' = 'json');

CREATE VIEW orders AS SELECT id, ts FROM events WHERE status = 'placed';
CREATE VIEW payments AS SELECT id, ts FROM events WHERE status = 'paid';

CREATE TABLE unpaid (id BIGINT, placed TIMESTAMP(3)) WITH ('connector' = 'print');

INSERT INTO unpaid
SELECT o.id, o.ts
FROM orders AS o
WHERE NOT EXISTS (
  SELECT 1 FROM payments AS p
  WHERE p.id = o.id AND p.ts BETWEEN o.ts AND o.ts + INTERVAL '15' MINUTE
);
