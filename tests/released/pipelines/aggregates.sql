-- All aggregates of DataFusion, whose states it may change in any release: over rows that only come, in an open window, and over rows
-- that change. Later rows repeat the values of earlier ones. Results that depend on the order of rows are rounded.
SET 'pipeline.name' = 'aggregates';
SET 'checkpoint_store' = 'store';

CREATE TABLE numbers (id BIGINT, v INT, w BIGINT, at TIMESTAMP(3), WATERMARK FOR at AS at) WITH (
  'connector' = 'datagen', 'number-of-rows' = '96', 'splits' = '1', 'seed' = '5',
  'fields.id.kind' = 'sequence', 'fields.v.min' = '1', 'fields.v.max' = '9', 'fields.w.min' = '-50', 'fields.w.max' = '20',
  'fields.at.kind' = 'time', 'fields.at.start' = '2026-01-01T00:00:00Z', 'fields.at.step' = '50 ms'
);
CREATE VIEW readings AS
SELECT id, id % 4 AS k, at, nullif(v, 9) AS i, w, CAST(v AS SMALLINT) AS small, v > 2 AS y, w / 7e0 AS f, CAST(w AS FLOAT) AS r,
  CAST(w * 0.01 AS DECIMAL(10, 2)) AS d, CAST(w AS DECIMAL(36, 2)) AS wide, repeat('word ', v) AS s,
  DATE '2026-01-01' + v AS day, date_trunc('second', at) AS second, ARRAY[v, 1] AS list, named_struct('v', v, 'y', v > 2) AS pair
FROM numbers;

CREATE TABLE totals WITH ('connector' = 'file', 'path' = 'out/totals/', 'format' = 'debezium-json') AS
SELECT k, count(i) AS n, sum(i) AS sum_i, sum(r) AS sum_r, sum(d + 1) AS sum_d1, sum(d + 2) AS sum_d2, avg(i) AS avg_i, avg(d) AS avg_d,
  avg(wide) AS avg_wide, min(f) AS min_f, max(s) AS max_s, max(day) AS max_day, min(list) AS min_list, max(pair) AS max_pair,
  bit_and(i) AS all_bits, bit_or(i) AS any_bits, bit_xor(w) AS odd_bits, bit_xor(DISTINCT i) AS odd_distinct, bool_and(y) AS all_y,
  bool_or(y) AS any_y, count(i ORDER BY w) AS n_ordered, avg(w ORDER BY i) AS avg_ordered
FROM readings GROUP BY k;

CREATE TABLE sketches WITH ('connector' = 'file', 'path' = 'out/sketches/', 'format' = 'debezium-json') AS
SELECT k, approx_distinct(i) AS of_i, approx_distinct(w) AS of_w, approx_distinct(small) AS of_small, approx_distinct(y) AS of_y,
  approx_distinct(d) AS of_d, approx_distinct(s) AS of_s, approx_distinct(day) AS of_day, approx_distinct(second) AS of_second,
  approx_distinct(list) AS of_list, approx_distinct(pair) AS of_pair, approx_median(w) AS middle,
  approx_percentile_cont(0.25) WITHIN GROUP (ORDER BY w DESC) AS high,
  approx_percentile_cont_with_weight(1, 0.75) WITHIN GROUP (ORDER BY w) AS weighted
FROM readings GROUP BY k;

CREATE TABLE statistics WITH ('connector' = 'file', 'path' = 'out/statistics/', 'format' = 'debezium-json') AS
SELECT k, corr(i, w) AS correlation, corr(i, w) FILTER (WHERE y) AS filtered, round(covar_pop(i, w), 6) AS covar_pop,
  round(covar_samp(i, w), 6) AS covar_samp, round(var_pop(f), 6) AS var_pop, round(var_samp(DISTINCT f), 6) AS var_distinct,
  round(stddev(f), 6) AS deviation, round(stddev_pop(f), 6) AS deviation_pop, regr_count(i, w) AS pairs, round(regr_slope(i, w), 6) AS slope,
  round(regr_intercept(i, w), 6) AS intercept, round(regr_r2(i, w), 6) AS r2, round(regr_avgx(i, w), 6) AS avgx,
  round(regr_avgy(i, w), 6) AS avgy, round(regr_sxx(i, w), 6) AS sxx, round(regr_sxy(i, w), 6) AS sxy, round(regr_syy(i, w), 6) AS syy,
  median(i) AS median_i, median(f) AS median_f, median(r) AS median_r, median(d) AS median_d, median(DISTINCT d) AS median_distinct,
  percentile_cont(d, 0.3) AS low_d, percentile_cont(DISTINCT w, 0.3) AS low_distinct
FROM readings GROUP BY k;

CREATE TABLE lists WITH ('connector' = 'file', 'path' = 'out/lists/', 'format' = 'debezium-json') AS
SELECT k, first_value(i ORDER BY w DESC) AS first_i, last_value(s ORDER BY id) AS last_s, first_value(list ORDER BY w, id) AS first_list,
  array_agg(i ORDER BY id) AS all_i, array_agg(DISTINCT i) AS distinct_i, array_agg(list ORDER BY w) FILTER (WHERE i < 3) AS some_lists,
  string_agg(CAST(i AS STRING), '' ORDER BY w) AS digits, string_agg(DISTINCT CAST(i AS STRING), '') AS distinct_digits
FROM readings GROUP BY k;

CREATE TABLE windows WITH ('connector' = 'file', 'path' = 'out/windows/', 'format' = 'json') AS
SELECT k, count(DISTINCT s) AS texts, count(DISTINCT small) AS smalls, count(DISTINCT list) AS lists, sum(DISTINCT d) AS sum_d,
  avg(DISTINCT i) AS avg_i, avg(DISTINCT wide) AS avg_wide, avg(wide) AS avg_all, approx_distinct(s) AS about, approx_median(w) AS middle,
  corr(i, w) AS correlation, median(f) AS median_f, median(d) AS median_d, percentile_cont(w, 0.3) AS low, last_value(i ORDER BY id) AS last_i
FROM tumble(readings, at, INTERVAL '1' MINUTE) GROUP BY window_start, k;

CREATE TABLE of_changes WITH ('connector' = 'file', 'path' = 'out/of_changes/', 'format' = 'debezium-json') AS
SELECT median(f) AS median_f, median(d) AS median_d, approx_distinct(n) AS sizes, corr(n, d) AS correlation, approx_median(n) AS middle,
  sum(n * 2) FILTER (WHERE n > 5) AS of_large, max(n * 2) FILTER (WHERE n < 9) AS of_small
FROM (SELECT i, count(*) AS n, min(f) AS f, sum(d) AS d FROM readings GROUP BY i);

-- An optimiser may share the arguments of these calls or not, and make a semi join below those that ignore duplicates.
CREATE TABLE filtered WITH ('connector' = 'file', 'path' = 'out/filtered/', 'format' = 'debezium-json') AS
SELECT k, count(DISTINCT i) AS kinds, sum(i) FILTER (WHERE y) AS sum_y, sum(i) FILTER (WHERE w > 0) AS sum_w,
  min(r * r) FILTER (WHERE y) AS least, max(r * r) FILTER (WHERE w > 0) AS most
FROM readings GROUP BY k;
CREATE TABLE joined WITH ('connector' = 'file', 'path' = 'out/joined/', 'format' = 'debezium-json') AS
SELECT a.v, max(a.id) AS last_id FROM numbers AS a JOIN numbers AS b ON a.w = b.w + 1 GROUP BY a.v;
