SET 'unbounded_state' = 'true';
CREATE TABLE t (g STRING, h STRING, a BIGINT, b BIGINT, c BIGINT, i INT, j INT, d DECIMAL(10, 2), ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'kafka', 'topic' = 't', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json');
CREATE TABLE u (g STRING, h STRING, a BIGINT, b BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'kafka', 'topic' = 'u', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json');
CREATE TABLE k (id INT, g STRING, x INT, y INT, d DECIMAL(10, 2), PRIMARY KEY (id) NOT ENFORCED)
  WITH ('connector' = 'kafka', 'topic' = 'k', 'properties.bootstrap.servers' = 'embedded', 'format' = 'json', 'scan.changelog' = 'upsert');
