-- Joins that a new pipeline would run in another order than that of the text.
SET 'pipeline.name' = 'written_order';
SET 'checkpoint_store' = 'store';

CREATE TABLE sales (id INT, customer INT, shop INT, PRIMARY KEY (id) NOT ENFORCED)
WITH (
  'connector' = 'datagen', 'number-of-rows' = '2000', 'seed' = '1', 'fields.id.kind' = 'sequence',
  'fields.customer.min' = '1', 'fields.customer.max' = '50', 'fields.shop.min' = '1', 'fields.shop.max' = '20'
);
CREATE TABLE customers (id INT, country INT, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'datagen', 'number-of-rows' = '50', 'seed' = '2', 'fields.id.kind' = 'sequence', 'fields.country.min' = '1', 'fields.country.max' = '5');
CREATE TABLE shops (id INT, country INT, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'datagen', 'number-of-rows' = '20', 'seed' = '3', 'fields.id.kind' = 'sequence', 'fields.country.min' = '1', 'fields.country.max' = '5');
CREATE TABLE domestic (id INT, country INT) WITH ('connector' = 'file', 'path' = 'out/domestic/', 'format' = 'json');

INSERT INTO domestic SELECT x.id, c.country FROM customers c, shops s, sales x WHERE x.customer = c.id AND x.shop = s.id AND c.country = s.country;
