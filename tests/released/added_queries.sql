-- stores.rs appends these queries to the definition of each store. The rules of 0.1.0 and 0.2.0 give other answers to all of them.
CREATE TABLE added_events (id BIGINT, seen AS PROCTIME()) WITH (
  'connector' = 'datagen', 'number-of-rows' = '4', 'splits' = '1', 'fields.id.kind' = 'sequence', 'fields.id.start' = '1'
);

CREATE TABLE added_newest WITH ('connector' = 'file', 'path' = 'added/newest/', 'format' = 'debezium-json') AS
SELECT status FROM (
  SELECT status, row_number() OVER (ORDER BY seen DESC) AS n
  FROM (SELECT CASE id WHEN 3 THEN 'returned' WHEN 4 THEN 'refunded' ELSE 'packed' END AS status, seen FROM added_events)
) WHERE n = 1;

CREATE TABLE added_lateral WITH ('connector' = 'file', 'path' = 'added/lateral/', 'format' = 'debezium-json') AS
SELECT l.id, l.n FROM added_events AS a,
  LATERAL (SELECT b.id, row_number() OVER (ORDER BY b.id) AS n FROM added_events AS b WHERE b.id % 2 = a.id - 1) AS l;

-- EXISTING stands for the pipeline's first table. Its row 1 has to be backfilled. The keys are -0.0 and 0.0.
CREATE TABLE added_shared WITH ('connector' = 'file', 'path' = 'added/shared/', 'format' = 'debezium-json') AS
SELECT /* HINT */ count(*) AS n, CAST(sum(id * 0.10) AS STRING) AS total
FROM EXISTING AS t WHERE id IN (1, 290) GROUP BY (id - 2) * 0e0;
