-- An aggregate without keys has its row in a view before its first input, and after its last row has gone.

CREATE TABLE events (v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (
  'connector' = 'kafka', 'topic' = 'events', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json'
);
CREATE TABLE orders (id BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (id) NOT ENFORCED) WITH (
  'connector' = 'kafka', 'topic' = 'orders', 'properties.bootstrap.servers' = 'embedded', 'format' = 'debezium-json'
);
CREATE TABLE copied (n BIGINT) WITH ('connector' = 'print');
CREATE TABLE direct (n BIGINT) WITH ('connector' = 'print');
CREATE TABLE strict (total BIGINT NOT NULL) WITH ('connector' = 'print');

CREATE MATERIALIZED VIEW counts AS
SELECT 'events' AS name, count(DISTINCT v) AS n FROM events UNION ALL SELECT 'orders', count(*) FROM orders;
CREATE MATERIALIZED VIEW unused AS SELECT count(*) AS n FROM counts WHERE n = 0 HAVING count(*) > 0;
CREATE MATERIALIZED VIEW recent_events AS SELECT /*+ STATE_TTL('events' = '1 min') */ count(*) AS n, max(v) AS most FROM events;
CREATE MATERIALIZED VIEW recent_orders AS SELECT /*+ STATE_TTL('orders' = '1 min') */ count(*) AS n, max(id) AS most FROM orders;
CREATE MATERIALIZED VIEW guarded AS SELECT 100 / NULLIF(count(v), 0) AS share FROM events;
INSERT INTO copied SELECT n FROM recent_events;

-- These wait for their first row.
CREATE MATERIALIZED VIEW unguarded AS SELECT 100 / count(*) AS share FROM events;
CREATE MATERIALIZED VIEW total AS SELECT sum(v) AS total FROM events;
INSERT INTO strict SELECT total FROM total;
INSERT INTO direct SELECT count(*) FROM events WHERE v > 0;

TICK;
ASSERT VIEW counts IS VALUES ('events', 0), ('orders', 0);
ASSERT VIEW unused IS VALUES (2);
ASSERT VIEW recent_events IS VALUES (0, NULL);
ASSERT VIEW recent_orders IS VALUES (0, NULL);
ASSERT VIEW guarded IS VALUES (NULL);
ASSERT VIEW unguarded IS EMPTY;
ASSERT TABLE direct IS EMPTY;
TICK;
ASSERT CHANGELOG OF copied IS VALUES (1, 0);

INSERT INTO events VALUES (5, TIMESTAMP '2026-01-01 10:00:00');
INSERT INTO orders VALUES (7, TIMESTAMP '2026-01-01 10:00:00');
ASSERT VIEW counts IS VALUES ('events', 1), ('orders', 1);
ASSERT VIEW unused IS EMPTY;
ASSERT VIEW recent_events IS VALUES (1, 5);
ASSERT VIEW recent_orders IS VALUES (1, 7);
ASSERT VIEW unguarded IS VALUES (100);
ASSERT TABLE strict IS VALUES (5);

ADVANCE WATERMARK BY INTERVAL '1' HOUR;
ASSERT VIEW recent_events IS VALUES (0, NULL);
ASSERT VIEW recent_orders IS VALUES (0, NULL);

DELETE FROM orders VALUES (7, TIMESTAMP '2026-01-01 10:00:00');
ASSERT VIEW counts IS VALUES ('events', 1), ('orders', 0);
ASSERT VIEW unused IS VALUES (1);
