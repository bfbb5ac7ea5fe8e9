-- What each country has ordered: customers are looked up in hashes of Redis, and a key for each country has its newest sums as JSON.
--
--   redis-cli HSET customer:na country Norway
--   highwater run pipelines/redis.sql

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
  'connector' = 'redis',
  'nodes' = 'localhost:6379',
  'key' = 'customer:{name}',
  'redis.type' = 'hash'
);

CREATE TABLE revenue (country STRING, orders BIGINT, amount BIGINT, PRIMARY KEY (country) NOT ENFORCED) WITH (
  'connector' = 'redis',
  'nodes' = 'localhost:6379',
  'key' = 'revenue:{country}',
  'format' = 'json'
);

INSERT INTO revenue
SELECT country, count(*), sum(amount)
FROM (
  SELECT coalesce(c.country, 'unknown') AS country, o.amount
  FROM orders AS o
  LEFT JOIN customers FOR SYSTEM_TIME AS OF PROCTIME() AS c ON c.name = o.customer
) AS placed
GROUP BY country;
