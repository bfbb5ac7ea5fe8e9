-- The history of a table of MySQL, in files: its rows, then every change.
--
--   mysql shop -e "SET PERSIST binlog_row_metadata = 'FULL'; CREATE TABLE orders (id BIGINT PRIMARY KEY, amount BIGINT)"
--   highwater run pipelines/mysql.sql

SET 'pipeline.name' = 'history';
SET 'checkpoint_store' = 'checkpoints';

CREATE TABLE orders (id BIGINT, amount BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'mysql',
  'url' = 'mysql://root@localhost:3306/shop',
  'table-name' = 'orders'
);

CREATE TABLE history (id BIGINT, amount BIGINT) WITH (
  'connector' = 'file', 'path' = 'history/', 'format' = 'debezium-json', 'sink.rolling.interval' = '1 s'
);

INSERT INTO history SELECT id, amount FROM orders;
