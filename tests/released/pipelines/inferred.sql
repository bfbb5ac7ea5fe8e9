-- Columns that are inferred from the first 20 records, and kept in state. In that sample `unknown` is always null, `mixed` has numbers and texts,
-- `at` has offsets, and the keys of `cart` are ids. make.sh writes the input.
SET 'pipeline.name' = 'inferred';
SET 'checkpoint_store' = 'store';
SET 'inference_sample' = '20';

CREATE TABLE events WITH ('connector' = 'file', 'path' = 'in/events.jsonl', 'format' = 'json');

CREATE TABLE copies WITH ('connector' = 'file', 'path' = 'out/copies/', 'format' = 'json') AS
SELECT * FROM events WHERE id % 7 = 0;
-- Each result has one row from before the kill, and one from after it.
CREATE TABLE pairs WITH ('connector' = 'file', 'path' = 'out/pairs/', 'format' = 'json') AS
SELECT a.id, a.unknown, a.mixed, a.at, a.cart, b.unknown AS later, json_typeof(b.mixed) AS kind
FROM events AS a JOIN events AS b ON a.id + 300 = b.id;
