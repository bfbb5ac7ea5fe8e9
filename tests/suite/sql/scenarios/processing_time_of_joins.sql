-- In an INSERT, now() behind a join is the later of the times of its rows, and a retraction has the time of the row that it retracts.

SET 'unbounded_state' = 'true';
CREATE TABLE users (id BIGINT, name STRING, seen TIMESTAMP(3), PRIMARY KEY (id) NOT ENFORCED)
WITH ('connector' = 'kafka', 'topic' = 'users', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');
CREATE TABLE clicks (uid BIGINT, page BIGINT, ts TIMESTAMP(3))
WITH ('connector' = 'kafka', 'topic' = 'clicks', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json');
CREATE TABLE pages (no BIGINT)
WITH ('connector' = 'kafka', 'topic' = 'pages', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'json');
CREATE TABLE stock (item BIGINT, second AS CAST(extract(second FROM now()) AS INT), sum AS item + extract(second FROM now()))
WITH ('connector' = 'kafka', 'topic' = 'stock', 'properties.bootstrap.servers' = '127.0.0.1:1', 'format' = 'debezium-json');

CREATE TABLE past WITH ('connector' = 'blackhole') AS
SELECT page, CAST(extract(second FROM now()) AS INT) FROM users JOIN clicks ON id = uid WHERE ts <= localtimestamp;
CREATE TABLE past_or_none WITH ('connector' = 'blackhole') AS SELECT id, page FROM users LEFT JOIN clicks ON id = uid AND ts <= localtimestamp;
CREATE TABLE active WITH ('connector' = 'blackhole') AS
SELECT id FROM users WHERE EXISTS (SELECT 1 FROM clicks WHERE uid = id AND ts <= localtimestamp);
CREATE TABLE known WITH ('connector' = 'blackhole') AS
SELECT page FROM clicks WHERE EXISTS (SELECT 1 FROM users WHERE uid = id AND ts <= localtimestamp);
CREATE TABLE by_subquery WITH ('connector' = 'blackhole') AS
SELECT id FROM users WHERE (SELECT max(ts) FROM clicks WHERE uid = id) <= localtimestamp;
CREATE TABLE by_any WITH ('connector' = 'blackhole') AS SELECT id FROM users WHERE localtimestamp >= ANY (SELECT ts FROM clicks WHERE uid = id);
CREATE TABLE by_all WITH ('connector' = 'blackhole') AS SELECT id, localtimestamp >= ALL (SELECT ts FROM clicks WHERE uid = id) FROM users;
CREATE TABLE by_in WITH ('connector' = 'blackhole') AS
SELECT id FROM users WHERE floor(localtimestamp TO SECOND) - INTERVAL '5' SECOND IN (SELECT ts FROM clicks WHERE uid = id);
CREATE TABLE by_not_in WITH ('connector' = 'blackhole') AS
SELECT id, id + CAST(extract(second FROM now()) AS INT) NOT IN (SELECT page * 3 FROM clicks) FROM users;
CREATE TABLE counted WITH ('connector' = 'blackhole') AS SELECT id, (SELECT count(*) FROM clicks WHERE uid >= id AND ts <= localtimestamp) FROM users;
CREATE TABLE by_lateral WITH ('connector' = 'blackhole') AS
SELECT id FROM users, LATERAL (SELECT ts FROM clicks WHERE uid = id) AS c WHERE c.ts <= localtimestamp;
CREATE TABLE on_lateral WITH ('connector' = 'blackhole') AS
SELECT id, page FROM users LEFT JOIN LATERAL (SELECT page, ts FROM clicks WHERE uid = id) AS c ON c.ts <= localtimestamp;
CREATE TABLE by_column WITH ('connector' = 'blackhole') AS
SELECT id FROM (SELECT id, (SELECT max(ts) FROM clicks WHERE uid = id) AS last FROM users) WHERE last <= localtimestamp;
CREATE TABLE read_before WITH ('connector' = 'blackhole') AS
SELECT page FROM users JOIN (SELECT *, PROCTIME() AS read FROM clicks) ON id = uid WHERE read <= now();
CREATE TABLE both_times WITH ('connector' = 'blackhole') AS
SELECT CAST(extract(second FROM now()) AS INT) AS joined, CAST(extract(second FROM PROCTIME()) AS INT) AS read
FROM (SELECT id FROM users FULL JOIN clicks ON id = uid JOIN pages ON no = page);
CREATE TABLE named WITH ('connector' = 'blackhole') AS
SELECT page, name, CAST(extract(second FROM now()) AS INT) AS joined, CAST(extract(second FROM PROCTIME()) AS INT) AS read
FROM clicks JOIN users ON id = uid;
CREATE TABLE either WITH ('connector' = 'blackhole') AS
SELECT id, page, CAST(extract(second FROM PROCTIME()) AS INT) FROM users FULL JOIN clicks ON id = uid;
CREATE TABLE of_three WITH ('connector' = 'blackhole') AS
SELECT no, CAST(extract(second FROM now()) AS INT) FROM users, pages, clicks WHERE id = uid AND no = page;
CREATE TABLE names WITH ('connector' = 'blackhole') AS SELECT name, CAST(extract(second FROM now()) AS INT) FROM (SELECT DISTINCT name FROM users);
CREATE TABLE items WITH ('connector' = 'blackhole') AS SELECT item, second FROM stock;
CREATE TABLE sums WITH ('connector' = 'blackhole') AS SELECT CAST(sum AS INT) FROM stock;
-- where the time orders rows it is that of the left one
CREATE TABLE first_pages WITH ('connector' = 'blackhole') AS
SELECT page FROM clicks JOIN users ON id = uid QUALIFY row_number() OVER (ORDER BY now()) = 1;

TEST 'the partner of the first row comes last';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO clicks VALUES (1, 7, NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO clicks VALUES (2, 8, NULL);
INSERT INTO users VALUES (2, 'bob', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO users VALUES (1, 'ann', NULL);
ASSERT TABLE first_pages IS VALUES (7);

TEST 'the left row waits for its partner';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO users VALUES (1, 'ann', NULL), (2, 'bob', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO clicks VALUES (1, 7, '2026-01-01 00:00:15'), (2, 8, '2026-01-01 00:00:25'), (3, 9, '2026-01-01 00:00:15');
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO pages VALUES (7);
ASSERT TABLE past IS VALUES (7, 20);
ASSERT TABLE past_or_none IS VALUES (1, 7), (2, NULL);
ASSERT TABLE active IS VALUES (1);
ASSERT TABLE known IS VALUES (7);
ASSERT TABLE by_subquery IS VALUES (1);
ASSERT TABLE by_any IS VALUES (1);
ASSERT TABLE by_all IS VALUES (1, true), (2, false);
ASSERT TABLE by_in IS VALUES (1);
ASSERT TABLE by_not_in IS VALUES (1, false), (2, true);
ASSERT TABLE counted IS VALUES (1, 2), (2, 1);
ASSERT TABLE by_lateral IS VALUES (1);
ASSERT TABLE on_lateral IS VALUES (1, 7), (2, NULL);
ASSERT TABLE by_column IS VALUES (1);
ASSERT TABLE read_before IS VALUES (7), (8);
ASSERT TABLE both_times IS VALUES (30, 20);
ASSERT TABLE either IS VALUES (1, 7, 20), (2, 8, 20), (NULL, 9, 20);
ASSERT TABLE of_three IS VALUES (7, 30);

TEST 'the right row changes';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO clicks VALUES (1, 7, NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO users VALUES (1, 'ann', NULL);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
INSERT INTO users VALUES (1, 'ann', '2026-01-01 00:00:30'), (2, 'ann', NULL);
ASSERT TABLE named IS VALUES (7, 'ann', 20, 10);
ASSERT TABLE names IS VALUES ('ann', 20);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:40';
INSERT INTO users VALUES (1, 'anna', NULL);
DELETE FROM users (id) VALUES (2);
ASSERT TABLE named IS VALUES (7, 'anna', 40, 10);
ASSERT TABLE names IS VALUES ('anna', 40);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:50';
DELETE FROM users (id) VALUES (1);
ASSERT TABLE named IS EMPTY;
ASSERT TABLE names IS EMPTY;

TEST 'changes without a key';

ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:10';
INSERT INTO stock VALUES (1), (2);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:20';
INSERT INTO stock VALUES (1);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:30';
DELETE FROM stock VALUES (1), (2);
ASSERT TABLE items IS VALUES (1, 20);
INSERT INTO stock VALUES (100);
ADVANCE TIME TO TIMESTAMP '2026-01-01 00:00:40';
DELETE FROM stock VALUES (100);
ASSERT TABLE sums IS VALUES (21);
