-- A topic that is copied, with several transactions for each checkpoint.
SET 'pipeline.name' = 'kafka';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE numbers (id BIGINT, txt STRING) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic' = 'numbers', 'format' = 'json',
  'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'
);
CREATE TABLE copies (id BIGINT, txt STRING) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic' = 'copies', 'format' = 'json',
  'topic.create' = 'true', 'sink.transaction.bytes' = '100'
);

INSERT INTO copies SELECT * FROM numbers;
