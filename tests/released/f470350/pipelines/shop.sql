-- A job of a shop, as it ran in Flink: the first line is all that was added.
--
--   highwater run pipelines/shop.sql
--
-- Orders come as {"order_id": 1, "customer_id": 7, "order_time": "2026-01-01 12:00:00", "items": [{"sku": "tea", "quantity": 2, "price": 3.50}]},
-- and some come twice. Debezium writes the customers.

SET 'dialect' = 'flink';
SET 'pipeline.name' = 'shop';
SET 'table.exec.source.idle-timeout' = '30 s';

CREATE TABLE orders (
  order_id BIGINT,
  customer_id BIGINT,
  order_time TIMESTAMP(3),
  items ARRAY<ROW<sku STRING, quantity INT, price DECIMAL(10, 2)>>,
  WATERMARK FOR order_time AS order_time - INTERVAL '5' SECOND
) WITH (
  'connector' = 'kafka',
  'topic' = 'orders',
  'properties.bootstrap.servers' = 'localhost:9092',
  'properties.group.id' = 'shop',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'json',
  'json.ignore-parse-errors' = 'true'
);

CREATE TABLE customers (
  id BIGINT,
  name STRING,
  country STRING,
  PRIMARY KEY (id) NOT ENFORCED
) WITH (
  'connector' = 'kafka',
  'topic' = 'shop.public.customers',
  'properties.bootstrap.servers' = 'localhost:9092',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'debezium-json'
);

CREATE TABLE revenue_per_minute (
  window_start TIMESTAMP(3),
  window_end TIMESTAMP(3),
  orders BIGINT,
  revenue DECIMAL(38, 2),
  PRIMARY KEY (window_start, window_end) NOT ENFORCED
) WITH (
  'connector' = 'upsert-kafka',
  'topic' = 'revenue_per_minute',
  'properties.bootstrap.servers' = 'localhost:9092',
  'key.format' = 'json',
  'value.format' = 'json'
);

CREATE TABLE best_sellers (
  window_start TIMESTAMP(3),
  place BIGINT,
  sku STRING,
  sold BIGINT
) WITH (
  'connector' = 'kafka',
  'topic' = 'best_sellers',
  'properties.bootstrap.servers' = 'localhost:9092',
  'format' = 'json'
);

CREATE TABLE revenue_by_country (
  country STRING,
  customers BIGINT,
  revenue DECIMAL(38, 2),
  PRIMARY KEY (country) NOT ENFORCED
) WITH (
  'connector' = 'upsert-kafka',
  'topic' = 'revenue_by_country',
  'properties.bootstrap.servers' = 'localhost:9092',
  'key.format' = 'json',
  'value.format' = 'json'
);

CREATE TEMPORARY VIEW distinct_orders AS
SELECT order_id, customer_id, order_time, items
FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY order_id ORDER BY order_time ASC) AS row_num
  FROM orders
)
WHERE row_num = 1;

CREATE TEMPORARY VIEW order_lines AS
SELECT o.order_id, o.customer_id, o.order_time, i.sku, i.quantity, i.quantity * i.price AS amount
FROM distinct_orders AS o
CROSS JOIN UNNEST(o.items) AS i (sku, quantity, price);

EXECUTE STATEMENT SET
BEGIN

INSERT INTO revenue_per_minute
SELECT window_start, window_end, COUNT(DISTINCT order_id), SUM(amount)
FROM TABLE(TUMBLE(TABLE order_lines, DESCRIPTOR(order_time), INTERVAL '1' MINUTE))
GROUP BY window_start, window_end;

INSERT INTO best_sellers
SELECT window_start, place, sku, sold
FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY sold DESC, sku) AS place
  FROM (
    SELECT window_start, window_end, sku, SUM(quantity) AS sold
    FROM TABLE(TUMBLE(TABLE order_lines, DESCRIPTOR(order_time), INTERVAL '5' MINUTES))
    GROUP BY window_start, window_end, sku
  )
)
WHERE place <= 3;

INSERT INTO revenue_by_country
SELECT c.country, COUNT(DISTINCT l.customer_id), SUM(l.amount)
FROM order_lines AS l
JOIN customers AS c ON l.customer_id = c.id
GROUP BY c.country;

END;
