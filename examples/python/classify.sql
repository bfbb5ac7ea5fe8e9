-- Labels support tickets with a model that accepts five requests a second.
--
--   python examples/python/mock_model.py &
--   highwater run examples/python/classify.sql

SET 'pipeline.name' = 'classify';

CREATE FUNCTION classify(text STRING) RETURNS STRING RETURNS NULL ON NULL INPUT
LANGUAGE python AS 'classify.py'
WITH ('call' = 'async', 'rate' = '4', 'concurrency' = '4', 'timeout' = '30 s');

CREATE TABLE tickets (id BIGINT, text STRING)
WITH ('connector' = 'file', 'path' = 'examples/tickets.csv', 'format' = 'csv');

CREATE TABLE labeled (id BIGINT, label STRING) WITH ('connector' = 'print');

INSERT INTO labeled SELECT id, classify(text) FROM tickets;
