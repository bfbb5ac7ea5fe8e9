-- Variants in state. A test writes them as JSON texts, and compares them by value.

CREATE TABLE events (payload VARIANT) WITH ('connector' = 'memory');
CREATE TABLE counts (device VARIANT, n BIGINT) WITH ('connector' = 'memory');
INSERT INTO counts SELECT payload.device, count(*) FROM events GROUP BY payload.device;

TEST 'equal values are one group';

INSERT INTO events VALUES ('{"device": {"os": "a", "version": 1.0}}'), ('{"device": null}');
ASSERT TABLE counts IS VALUES ('{"version": 1, "os": "a"}', 1), ('null', 1);
INSERT INTO events VALUES ('{"device": {"version": 1, "os": "a"}}'), ('{}');
ASSERT TABLE counts IS VALUES ('{"version": 1, "os": "a"}', 2), ('null', 1), (NULL, 1);
