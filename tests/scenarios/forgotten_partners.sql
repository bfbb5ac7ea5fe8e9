-- Both rows of a pair are forgotten, and then change. A table without a key ends as it does in Flink.

SET 'dialect' = 'flink';
SET 'table.exec.state.ttl' = '10 min';
CREATE TABLE a (id INT, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'kafka', 'topic' = 'a', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
CREATE TABLE b (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'kafka', 'topic' = 'b', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
CREATE TABLE pairs (id INT, n INT) WITH ('connector' = 'print');
INSERT INTO pairs SELECT a.id, n FROM a LEFT JOIN b ON a.id = b.id;

TEST 'no null-padded row is retracted that was never emitted';
INSERT INTO a VALUES (1);
INSERT INTO b VALUES (1, 0);
ADVANCE TIME BY INTERVAL '30' MINUTE;
INSERT INTO a VALUES (1); TICK;
INSERT INTO b VALUES (1, 5);
ASSERT TABLE pairs IS VALUES (1, 5);
DELETE FROM a VALUES (1);
INSERT INTO a VALUES (2);
ASSERT TABLE pairs IS VALUES (2, NULL);
