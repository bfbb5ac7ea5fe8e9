CREATE TABLE t (n INT) WITH ('connector' = 'file', 'path' = 't.json', 'format' = 'debezium-json');
SELECT n, now() FROM (SELECT DISTINCT n FROM t);
