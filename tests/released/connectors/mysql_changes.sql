-- Counts the insertions into a table of MySQL. There is no key that would hide one that is read twice.
SET 'pipeline.name' = 'mysql_changes';
SET 'checkpoint_store' = 'store';
SET 'tick' = '20ms';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE events (id BIGINT) WITH ('connector' = 'mysql', 'url' = '$ADDRESS', 'table-name' = 'events', 'scan.changes' = 'inserts');

CREATE TABLE totals WITH ('connector' = 'file', 'path' = 'out/totals/', 'format' = 'debezium-json', 'sink.rolling.interval' = '1ms') AS
SELECT count(*) AS n, sum(id) AS total, max(id) AS newest FROM events;
