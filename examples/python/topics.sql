-- Counts the messages of a topic by their subject, which the model in topics.py tells.

CREATE FUNCTION subject(text STRING) RETURNS STRING RETURNS NULL ON NULL INPUT
LANGUAGE python AS 'topics.py:Subject' WITH ('call' = 'arrow', 'timeout' = '10 min');

CREATE TABLE messages (text STRING) WITH (
  'connector' = 'kafka',
  'topic' = 'messages',
  'properties.bootstrap.servers' = '127.0.0.1:9092',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'raw'
);

CREATE MATERIALIZED VIEW subjects AS SELECT subject(text) AS subject, count(*) AS messages FROM messages GROUP BY subject(text);
