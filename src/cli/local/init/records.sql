-- Shows the records of a topic as rows, as they come.
--
--   highwater run {file}                     # until Ctrl-C
--   highwater sql {file}                     # ask questions: SELECT * FROM {table} LIMIT 5;

SET 'pipeline.name' = '{name}';

-- The columns are those of the newest records: leave out what you do not need. Windows need the column of event time, as a last
-- clause such as WATERMARK FOR at AS at - INTERVAL '5' SECOND.
CREATE TABLE {table} (
{columns}
) WITH (
  'connector' = 'kafka',
  'topic' = {topic},
  'properties.bootstrap.servers' = {bootstrap},
  'scan.startup.mode' = 'earliest-offset',
{options}
);

-- Counts instead: SELECT {column}, count(*) FROM {table} GROUP BY {column};
SELECT {names} FROM {table};
