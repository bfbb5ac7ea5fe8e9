-- In the sample, `code` has a text and a number, and `coupon` and `tags` have no value.
SET 'inference_sample' = '2';
SET 'unbounded_state' = 'true';
CREATE TABLE t WITH ('connector' = 'file', 'path' = 'codes.jsonl', 'format' = 'json', 'scan.follow' = 'true');
CREATE MATERIALIZED VIEW codes AS SELECT * FROM t;
