SET 'dialect' = 'flink';
SET 'table.local-time-zone' = 'Europe/Berlin';
CREATE TABLE t (ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'file', 'path' = 't.json', 'format' = 'json');
SELECT window_start, count(*) FROM tumble(t, ts, INTERVAL '1' DAY) GROUP BY window_start, window_end;
