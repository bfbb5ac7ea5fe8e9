-- Copies the numbers of a file that grows.
SET 'checkpoint_interval' = '100 ms';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'file', 'path' = 'in.jsonl', 'format' = 'json', 'scan.follow' = 'true');
CREATE TABLE copies (n BIGINT) WITH ('connector' = 'file', 'path' = 'out/', 'format' = 'json', 'sink.rolling.interval' = '100 ms');
INSERT INTO copies SELECT n FROM numbers;
