-- Temporal filters in a time zone with daylight saving time, in sinks, and beside a time to live.

SET 'dialect' = 'flink';
SET 'table.local-time-zone' = 'Europe/Berlin';
SET 'temporal_filters' = 'true';
SET 'max_future' = '10 days';
CREATE TABLE shifts (id INT, starts TIMESTAMP(3)) WITH ('connector' = 'memory');
CREATE TABLE users (id INT, seen TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'kafka', 'topic' = 'users', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
CREATE TABLE clicks (id INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'memory', 'state.ttl' = '1 min');
CREATE TABLE started (id INT) WITH ('connector' = 'file', 'path' = 'started/', 'format' = 'json');
CREATE TABLE active (id INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'memory');

CREATE MATERIALIZED VIEW today AS SELECT id FROM shifts WHERE CAST(starts AS DATE) = current_date;
CREATE MATERIALIZED VIEW upcoming AS SELECT id FROM shifts WHERE starts > localtimestamp;
CREATE MATERIALIZED VIEW clicked AS SELECT id FROM clicks WHERE ts > timestampadd(HOUR, -1, now());
INSERT INTO started SELECT id FROM shifts WHERE starts <= now();
INSERT INTO active SELECT id FROM users WHERE seen > now() - INTERVAL '1' HOUR;

TEST 'a day of 25 hours, in whose repeated hour no row returns';
ADVANCE TIME TO TIMESTAMP '2026-10-24 21:59:00';
INSERT INTO shifts VALUES (1, TIMESTAMP '2026-10-24 08:00:00'), (2, TIMESTAMP '2026-10-25 02:30:00'), (3, TIMESTAMP '2026-10-26 00:00:00');
ASSERT VIEW today IS VALUES (1);
ASSERT VIEW upcoming IS VALUES (2), (3);
ASSERT CHANGELOG OF started IS VALUES (1);
ADVANCE TIME TO TIMESTAMP '2026-10-24 22:00:00';
TICK;
ASSERT VIEW today IS VALUES (2);
ADVANCE TIME TO TIMESTAMP '2026-10-25 00:45:00';
ADVANCE TIME TO TIMESTAMP '2026-10-25 01:15:00';
TICK;
ASSERT VIEW upcoming IS VALUES (3);
ADVANCE TIME TO TIMESTAMP '2026-10-25 22:59:00';
TICK;
ASSERT VIEW today IS VALUES (2);
ASSERT CHANGELOG OF started IS VALUES (2);
ADVANCE TIME TO TIMESTAMP '2026-10-25 23:00:00';
TICK;
ASSERT VIEW today IS VALUES (3);

TEST 'an update brings an expired key back, and a time to live applies as well';
ADVANCE TIME TO TIMESTAMP '2026-01-01 09:00:00';
INSERT INTO users VALUES (1, TIMESTAMP '2026-01-01 10:00:00'), (2, TIMESTAMP '2026-01-01 10:00:00');
INSERT INTO clicks VALUES (1, TIMESTAMP '2026-01-01 09:50:00');
ASSERT VIEW clicked IS VALUES (1);
INSERT INTO users VALUES (2, TIMESTAMP '2026-01-01 10:30:00');
INSERT INTO clicks VALUES (2, TIMESTAMP '2026-01-01 10:00:00');
ASSERT VIEW clicked IS VALUES (2);
ADVANCE TIME BY INTERVAL '1' HOUR;
TICK;
ASSERT TABLE active IS VALUES (2);
ASSERT VIEW clicked IS EMPTY;
INSERT INTO users VALUES (1, TIMESTAMP '2026-01-01 11:00:00');
ASSERT TABLE active IS VALUES (1), (2);
