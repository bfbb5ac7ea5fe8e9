-- now() behind a join is the later of the times of its rows, and a retraction has the time of the row that it retracts.

SET 'unbounded_state' = 'true';
CREATE TABLE users (id BIGINT, name STRING, seen TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'kafka', 'topic' = 'users', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
CREATE TABLE clicks (uid BIGINT, page BIGINT, ts TIMESTAMP(3))
WITH ('connector' = 'kafka', 'topic' = 'clicks', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json');
CREATE TABLE pages (no BIGINT)
WITH ('connector' = 'kafka', 'topic' = 'pages', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json');
CREATE TABLE stock (item BIGINT, second AS CAST(extract(second FROM now()) AS INT), sum AS item + extract(second FROM now()))
WITH ('connector' = 'kafka', 'topic' = 'stock', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');

CREATE MATERIALIZED VIEW past AS
SELECT page, CAST(extract(second FROM now()) AS INT) FROM users JOIN clicks ON id = uid WHERE ts <= localtimestamp;
CREATE MATERIALIZED VIEW past_or_none AS SELECT id, page FROM users LEFT JOIN clicks ON id = uid AND ts <= localtimestamp;
CREATE MATERIALIZED VIEW active AS
SELECT id FROM users WHERE EXISTS (SELECT 1 FROM clicks WHERE uid = id AND ts <= localtimestamp);
CREATE MATERIALIZED VIEW known AS
SELECT page FROM clicks WHERE EXISTS (SELECT 1 FROM users WHERE uid = id AND ts <= localtimestamp);
CREATE MATERIALIZED VIEW by_subquery AS
SELECT id FROM users WHERE (SELECT max(ts) FROM clicks WHERE uid = id) <= localtimestamp;
CREATE MATERIALIZED VIEW by_any AS SELECT id FROM users WHERE localtimestamp >= ANY (SELECT ts FROM clicks WHERE uid = id);
CREATE MATERIALIZED VIEW by_all AS SELECT id, localtimestamp >= ALL (SELECT ts FROM clicks WHERE uid = id) FROM users;
CREATE MATERIALIZED VIEW by_in AS
SELECT id FROM users WHERE floor(localtimestamp TO SECOND) - INTERVAL '5' SECOND IN (SELECT ts FROM clicks WHERE uid = id);
CREATE MATERIALIZED VIEW by_not_in AS
SELECT id, id + CAST(extract(second FROM now()) AS INT) NOT IN (SELECT page * 3 FROM clicks) FROM users;
CREATE MATERIALIZED VIEW counted AS SELECT id, (SELECT count(*) FROM clicks WHERE uid >= id AND ts <= localtimestamp) FROM users;
CREATE MATERIALIZED VIEW by_lateral AS
SELECT id FROM users, LATERAL (SELECT ts FROM clicks WHERE uid = id) AS c WHERE c.ts <= localtimestamp;
CREATE MATERIALIZED VIEW on_lateral AS
SELECT id, page FROM users LEFT JOIN LATERAL (SELECT page, ts FROM clicks WHERE uid = id) AS c ON c.ts <= localtimestamp;
CREATE MATERIALIZED VIEW by_column AS
SELECT id FROM (SELECT id, (SELECT max(ts) FROM clicks WHERE uid = id) AS last FROM users) WHERE last <= localtimestamp;
CREATE MATERIALIZED VIEW read_before AS
SELECT page FROM users JOIN (SELECT *, PROCTIME() AS read FROM clicks) ON id = uid WHERE read <= now();
CREATE MATERIALIZED VIEW both_times AS
SELECT CAST(extract(second FROM now()) AS INT) AS joined, CAST(extract(second FROM PROCTIME()) AS INT) AS read
FROM (SELECT id FROM users FULL JOIN clicks ON id = uid JOIN pages ON no = page);
CREATE MATERIALIZED VIEW named AS
SELECT page, name, CAST(extract(second FROM now()) AS INT) AS joined, CAST(extract(second FROM PROCTIME()) AS INT) AS read
FROM clicks JOIN users ON id = uid;
CREATE MATERIALIZED VIEW either AS
SELECT id, page, CAST(extract(second FROM PROCTIME()) AS INT) FROM users FULL JOIN clicks ON id = uid;
CREATE MATERIALIZED VIEW of_three AS
SELECT no, CAST(extract(second FROM now()) AS INT) FROM users, pages, clicks WHERE id = uid AND no = page;
CREATE MATERIALIZED VIEW names AS SELECT name, CAST(extract(second FROM now()) AS INT) FROM (SELECT DISTINCT name FROM users);
CREATE MATERIALIZED VIEW items AS SELECT item, second FROM stock;
CREATE MATERIALIZED VIEW sums AS SELECT CAST(sum AS INT) FROM stock;
-- where the time orders rows it is that of the left one
CREATE MATERIALIZED VIEW first_pages AS
SELECT page FROM clicks JOIN users ON id = uid QUALIFY row_number() OVER (ORDER BY now()) = 1;

TEST 'the partner of the first row comes last';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO clicks VALUES (1, 7, NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO clicks VALUES (2, 8, NULL);
INSERT INTO users VALUES (2, 'bob', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO users VALUES (1, 'ann', NULL);
ASSERT VIEW first_pages IS VALUES (7);

TEST 'the left row waits for its partner';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO users VALUES (1, 'ann', NULL), (2, 'bob', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO clicks VALUES (1, 7, '2026-01-01 00:00:15'), (2, 8, '2026-01-01 00:00:25'), (3, 9, '2026-01-01 00:00:15');
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO pages VALUES (7);
-- the click of second 25 has entered the views whose condition is a temporal filter
ASSERT VIEW past IS VALUES (7, 20), (8, 30);
ASSERT VIEW past_or_none IS VALUES (1, 7), (2, NULL);
ASSERT VIEW active IS VALUES (1), (2);
ASSERT VIEW known IS VALUES (7);
ASSERT VIEW by_subquery IS VALUES (1);
ASSERT VIEW by_any IS VALUES (1);
ASSERT VIEW by_all IS VALUES (1, true), (2, false);
ASSERT VIEW by_in IS VALUES (1);
ASSERT VIEW by_not_in IS VALUES (1, false), (2, true);
ASSERT VIEW counted IS VALUES (1, 3), (2, 2);
ASSERT VIEW by_lateral IS VALUES (1), (2);
ASSERT VIEW on_lateral IS VALUES (1, 7), (2, NULL);
ASSERT VIEW by_column IS VALUES (1), (2);
ASSERT VIEW read_before IS VALUES (7), (8);
ASSERT VIEW both_times IS VALUES (30, 20);
ASSERT VIEW either IS VALUES (1, 7, 20), (2, 8, 20), (NULL, 9, 20);
ASSERT VIEW of_three IS VALUES (7, 30);

TEST 'the right row changes';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO clicks VALUES (1, 7, NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO users VALUES (1, 'ann', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO users VALUES (1, 'ann', '2026-01-01 00:00:30'), (2, 'ann', NULL);
ASSERT VIEW named IS VALUES (7, 'ann', 20, 10);
ASSERT VIEW names IS VALUES ('ann', 20);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:40';
INSERT INTO users VALUES (1, 'anna', NULL);
DELETE FROM users (id) VALUES (2);
ASSERT VIEW named IS VALUES (7, 'anna', 40, 10);
ASSERT VIEW names IS VALUES ('anna', 40);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:50';
DELETE FROM users (id) VALUES (1);
ASSERT VIEW named IS EMPTY;
ASSERT VIEW names IS EMPTY;

TEST 'changes without a key';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO stock VALUES (1), (2);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO stock VALUES (1);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
DELETE FROM stock VALUES (1), (2);
ASSERT VIEW items IS VALUES (1, 20);
INSERT INTO stock VALUES (100);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:40';
DELETE FROM stock VALUES (100);
ASSERT VIEW sums IS VALUES (21);
