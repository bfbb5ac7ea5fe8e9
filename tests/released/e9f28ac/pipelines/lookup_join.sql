-- Adds the customer's name and country to each new order.
--
--   highwater run pipelines/lookup_join.sql

SET 'pipeline.name' = 'lookup_join';

CREATE TABLE events (id BIGINT, customer BIGINT, status STRING)
WITH ('connector' = 'file', 'path' = 'examples/order_events.jsonl', 'format' = 'json');

CREATE TABLE customers (id BIGINT, name STRING, country STRING, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'file', 'path' = 'examples/customers.csv', 'format' = 'csv', 'csv.header' = 'true');

CREATE TABLE enriched (id BIGINT, name STRING, country STRING) WITH ('connector' = 'print');

INSERT INTO enriched
SELECT e.id, c.name, c.country
FROM events AS e
LEFT JOIN customers FOR SYSTEM_TIME AS OF PROCTIME() AS c ON c.id = e.customer
WHERE e.status = 'placed';
