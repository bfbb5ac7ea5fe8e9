-- Keeps the events that are posted to it in files. An event that was answered with 200 survives any crash.
--
--   highwater run pipelines/webhooks.sql
--   curl localhost:8080/events -d '{"id": 1, "kind": "paid", "at": "2026-01-01T12:00:00Z"}'

SET 'pipeline.name' = 'events';
SET 'checkpoint_store' = 'checkpoints';
SET 'checkpoint_interval' = '200 ms';

CREATE TABLE events (id BIGINT NOT NULL, kind STRING, at TIMESTAMP(3), WATERMARK FOR at AS at - INTERVAL '1' MINUTE) WITH (
  'connector' = 'http',
  'url' = 'http://localhost:8080/events'
);

CREATE TABLE archive (id BIGINT, kind STRING, at TIMESTAMP(3)) WITH (
  'connector' = 'file', 'path' = 'archive/', 'format' = 'json', 'sink.rolling.interval' = '10 s'
);

INSERT INTO archive SELECT id, kind, at FROM events;
