-- The pipeline that the statements in dashboards/ query. sales.psql has the same table for PostgreSQL.
SET 'unbounded_state' = 'true';

CREATE TABLE lines (
  id BIGINT, city STRING, qty INT, cents BIGINT, price DECIMAL(10, 2), weight DOUBLE, paid BOOLEAN, day DATE, ts TIMESTAMP(6), tz TIMESTAMP_LTZ(6),
  tags ARRAY<STRING>, address ROW<city STRING, zip INT, geo ROW<lat DOUBLE>, lines ARRAY<STRING>>, doc STRING
) WITH ('connector' = 'file', 'path' = 'sales.jsonl', 'format' = 'json', 'scan.follow' = 'true');

CREATE MATERIALIZED VIEW sales AS SELECT * FROM lines;
