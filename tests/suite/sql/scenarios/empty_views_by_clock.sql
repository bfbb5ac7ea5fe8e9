-- When all rows have left a temporal filter, an aggregate without keys has its result for no rows, unless that would fail.

SET 'idle_timeout' = 'off';

CREATE TABLE requests (status INT, ts TIMESTAMP(3)) WITH (
  'connector' = 'kafka', 'topic' = 'requests', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json'
);

CREATE MATERIALIZED VIEW recent AS
SELECT count(*) AS n, max(status) AS worst FROM requests WHERE ts > now() - INTERVAL '5' MINUTE;
CREATE MATERIALIZED VIEW error_rate AS
SELECT 100 * count(*) FILTER (WHERE status >= 500) / count(*) AS rate FROM requests WHERE ts > now() - INTERVAL '5' MINUTE;
CREATE MATERIALIZED VIEW shares AS
SELECT 100 / count(*) AS share, min(status) AS best FROM requests WHERE ts > now() - INTERVAL '5' MINUTE;

ADVANCE TIME TO TIMESTAMP '2026-01-01 10:00:00';
ASSERT VIEW recent IS VALUES (0, NULL);
ASSERT VIEW error_rate IS EMPTY;

INSERT INTO requests VALUES (200, TIMESTAMP '2026-01-01 10:00:00'), (500, TIMESTAMP '2026-01-01 10:00:00');
ASSERT VIEW recent IS VALUES (2, 500);
ASSERT VIEW error_rate IS VALUES (50);
ASSERT VIEW shares IS VALUES (50, 200);

ADVANCE TIME BY INTERVAL '10' MINUTE;
TICK;
ASSERT VIEW recent IS VALUES (0, NULL);
ASSERT VIEW error_rate IS EMPTY;
ASSERT VIEW shares IS EMPTY;

INSERT INTO requests VALUES (503, TIMESTAMP '2026-01-01 10:10:00');
ASSERT VIEW error_rate IS VALUES (100);
ASSERT VIEW shares IS VALUES (100, 503);
