// Pipelines that several tests run.

/** Prints markup, which has to stay text. */
export const MARKUP = `-- <img src="/stolen" onerror="document.title = 'markup'">
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'fields.n.kind' = 'sequence');
CREATE TABLE shown (t STRING) WITH ('connector' = 'print');
INSERT INTO shown SELECT '<b>' || CAST(n AS STRING) || '</b>' FROM numbers;`;

/** A join of two tables, with a view and two sinks: 16 steps. */
export const SHOP = `SET 'checkpoint_interval' = '2 s';
SET 'unbounded_state' = 'true';

CREATE TABLE orders (
  id BIGINT, customer_id INT, cents INT, placed TIMESTAMP(3),
  WATERMARK FOR placed AS placed - INTERVAL '2' SECOND
) WITH (
  'connector' = 'datagen', 'rows-per-second' = '20', 'fields.id.kind' = 'sequence',
  'fields.customer_id.min' = '1', 'fields.customer_id.max' = '20', 'fields.cents.min' = '100', 'fields.cents.max' = '9000'
);
CREATE TABLE customers (id INT, region INT) WITH (
  'connector' = 'datagen', 'rows-per-second' = '5', 'fields.id.kind' = 'sequence', 'fields.region.min' = '1', 'fields.region.max' = '4'
);
CREATE TABLE revenue (region INT, cents BIGINT) WITH ('connector' = 'blackhole');
CREATE TABLE traffic (window_start TIMESTAMP(3), orders BIGINT) WITH ('connector' = 'print');

CREATE VIEW large_orders AS SELECT * FROM orders WHERE cents > 1000;
CREATE MATERIALIZED VIEW by_region AS
SELECT region, count(*) AS orders, sum(cents) AS cents FROM large_orders JOIN customers c ON customer_id = c.id GROUP BY region;

INSERT INTO revenue SELECT region, cents FROM by_region;
INSERT INTO traffic
SELECT window_start, count(*) FROM TABLE(TUMBLE(TABLE orders, DESCRIPTOR(placed), INTERVAL '2' SECOND)) GROUP BY window_start;`;

/** Declares the table `orders` over a file that grows, and takes checkpoints often. */
export const ordersIn = (file) => `SET 'checkpoint_interval' = '200 ms';
CREATE TABLE orders (who STRING, n BIGINT) WITH ('connector' = 'file', 'path' = '${file}', 'format' = 'json', 'scan.follow' = 'true');
`;
