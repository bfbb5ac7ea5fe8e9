-- Sums of a table of PostgreSQL that follow its inserts, updates and deletions. The server needs wal_level = logical.
--
--   psql shop -c 'CREATE TABLE orders (id bigint PRIMARY KEY, customer text, amount bigint)'
--   psql shop -c 'CREATE TABLE totals (customer text PRIMARY KEY, orders bigint, amount bigint)'
--   highwater run pipelines/postgres_changes.sql
--   highwater state rm pipelines/postgres_changes.sql --all     # afterwards: drops the replication slot

SET 'pipeline.name' = 'totals';
SET 'checkpoint_store' = 'checkpoints';

CREATE TABLE orders (id BIGINT, customer STRING, amount BIGINT, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'postgres',
  'url' = 'postgres://localhost:5432/shop',
  'table-name' = 'orders'
);

CREATE TABLE totals (customer STRING, orders BIGINT, amount BIGINT, PRIMARY KEY (customer) NOT ENFORCED) WITH (
  'connector' = 'postgres',
  'url' = 'postgres://localhost:5432/shop',
  'table-name' = 'totals'
);

INSERT INTO totals SELECT customer, count(*), sum(amount) FROM orders GROUP BY customer;
