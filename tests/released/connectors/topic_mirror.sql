-- A mirror of topics into Delta tables, and a count of one topic's records.
SET 'pipeline.name' = 'topic_mirror';
SET 'checkpoint_store' = 'store';
SET 'tick' = '20ms';
SET 'checkpoint_interval' = '1 epochs';

CREATE MIRROR shop
FROM ('connector' = 'kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic-pattern' = 'shop\.(?<table>.*)', 'format' = 'json')
INTO ('connector' = 'delta', 'path' = 'lake/{table}', 'sink.rolling.interval' = '1ms');

CREATE TABLE orders (id BIGINT) WITH (
  'connector' = 'kafka', 'properties.bootstrap.servers' = '$ADDRESS', 'topic' = 'shop.orders', 'format' = 'json', 'scan.startup.mode' = 'earliest-offset'
);
CREATE TABLE totals WITH ('connector' = 'file', 'path' = 'out/totals/', 'format' = 'debezium-json', 'sink.rolling.interval' = '1ms') AS
SELECT count(*) AS n, sum(id) AS total, max(id) AS newest FROM orders;
