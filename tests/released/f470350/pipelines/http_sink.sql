-- Each large order is posted to a web service. However often the pipeline is killed, the requests for one order have one Idempotency-Key.
--
--   highwater run pipelines/http_sink.sql

SET 'pipeline.name' = 'large_orders';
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

CREATE TABLE large_orders (customer STRING, amount BIGINT) WITH (
  'connector' = 'http',
  'url' = 'http://localhost:8080/orders',
  'format' = 'json'
);

INSERT INTO large_orders SELECT customer, amount FROM orders WHERE amount > 495;
