-- What each country has ordered: customers are looked up in a table of Cassandra, and another one always has the newest sums.
--
--   cqlsh -e "CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}"
--   cqlsh -e "CREATE TABLE shop.customers (name text PRIMARY KEY, country text)"
--   cqlsh -e "CREATE TABLE shop.revenue (country text PRIMARY KEY, orders bigint, amount bigint)"
--   highwater run pipelines/cassandra.sql

SET 'pipeline.name' = 'revenue';
SET 'checkpoint_store' = 'checkpoints';

CREATE TABLE orders (customer STRING, amount BIGINT) WITH (
  'connector' = 'datagen',
  'number-of-rows' = '20000',
  'fields.customer.kind' = 'words',
  'fields.customer.vocabulary' = '50',
  'fields.customer.words' = '1',
  'fields.amount.kind' = 'random',
  'fields.amount.min' = '1',
  'fields.amount.max' = '500'
);

CREATE TABLE customers (name STRING, country STRING, PRIMARY KEY (name) NOT ENFORCED) WITH (
  'connector' = 'cassandra',
  'hosts' = 'localhost:9042',
  'keyspace' = 'shop',
  'table-name' = 'customers'
);

CREATE TABLE revenue (country STRING, orders BIGINT, amount BIGINT, PRIMARY KEY (country) NOT ENFORCED) WITH (
  'connector' = 'cassandra',
  'hosts' = 'localhost:9042',
  'keyspace' = 'shop',
  'table-name' = 'revenue'
);

INSERT INTO revenue
SELECT country, count(*), sum(amount)
FROM (
  SELECT coalesce(c.country, 'unknown') AS country, o.amount
  FROM orders AS o
  LEFT JOIN customers FOR SYSTEM_TIME AS OF PROCTIME() AS c ON c.name = o.customer
) AS placed
GROUP BY country;
