-- Queries whose expressions DataFusion 55 and 56 simplify differently, or give another nullability.
SET 'pipeline.name' = 'unedited';
SET 'checkpoint_store' = 'store';
SET 'checkpoint_interval' = '100 ms';

CREATE TABLE numbers (id BIGINT NOT NULL, v INT NOT NULL, word STRING NOT NULL) WITH (
  'connector' = 'datagen', 'number-of-rows' = '200', 'rows-per-second' = '100', 'splits' = '1', 'seed' = '5',
  'fields.id.kind' = 'sequence', 'fields.v.min' = '1', 'fields.v.max' = '9', 'fields.word.length' = '1'
);

CREATE TABLE by_case WITH ('connector' = 'file', 'path' = 'out/by_case/', 'format' = 'debezium-json') AS
SELECT CASE WHEN v > 6 THEN id % 2 = 0 ELSE false END AS is_chosen, count(*) AS n FROM numbers GROUP BY 1;

CREATE TABLE filtered WITH ('connector' = 'file', 'path' = 'out/filtered/', 'format' = 'debezium-json') AS
SELECT v, sum(id) AS total FROM numbers WHERE CASE WHEN v > 3 THEN id % 3 = 0 ELSE id % 5 = 0 END GROUP BY v;

CREATE TABLE by_word WITH ('connector' = 'file', 'path' = 'out/by_word/', 'format' = 'debezium-json') AS
SELECT upper(word) AS word, count(*) AS n FROM numbers GROUP BY 1;

CREATE TABLE latest WITH ('connector' = 'file', 'path' = 'out/latest/', 'format' = 'debezium-json') AS
SELECT id, lower(word) AS word, named_struct('v', v) AS pair FROM numbers ORDER BY id DESC LIMIT 3;

CREATE TABLE copied WITH ('connector' = 'file', 'path' = 'out/copied/', 'format' = 'json', 'delivery' = 'exactly-once') AS
SELECT id, CASE WHEN v > 6 THEN true WHEN id > 50 THEN false END AS is_high FROM numbers;
