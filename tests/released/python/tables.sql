-- The state of tables in Python: the positions of a source's splits, and the staged batches of a sink with their IDs.
SET 'pipeline.name' = 'tables';
SET 'checkpoint_store' = 'store';
SET 'checkpoint_interval' = '100 ms';

CREATE TABLE numbers (id BIGINT) WITH ('connector' = 'python', 'source' = 'tables.py:Numbers', 'recovery' = 'position', 'bounded' = 'true');
CREATE TABLE copies (id BIGINT) WITH ('connector' = 'python', 'sink' = 'tables.py:write');

INSERT INTO copies SELECT id FROM numbers;
