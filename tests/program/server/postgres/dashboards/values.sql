-- Division
qty / 3; cents / qty; qty % 3; price % 3; mod(qty, 3); price / 3; price / qty; 1 / price; qty / 3.0; 100.0 * qty / cents; weight / 3
cents::numeric / 7; qty::float / 7; qty::decimal / cents; (price / 7) * (price / 3); price / 7 * 100; price / 7 + cents
sum(id) / count(*); sum(qty) / count(*); sum(id) FILTER (WHERE city = 'Ulm') / sum(id); 100 * sum(id) / nullif(sum(cents), 0); coalesce(sum(id), 0) / 2
sum(CASE WHEN paid THEN 1 ELSE 0 END) / count(*); sum(qty * 3) / 2; sum(qty::bigint) / 2; sum(coalesce(qty, 0)) / 2; sum(id)::bigint / 2; max(id) / 2; sum(1) / 2
id / sum(id) OVER (); qty / sum(qty) OVER (); id / (SELECT sum(id) FROM sales); row_number() OVER (ORDER BY id) / 2; rank() OVER (ORDER BY id) - 3
SELECT city, total / 2, n / 2 FROM (SELECT city, sum(id) AS total, count(*) AS n FROM sales GROUP BY city) t
WITH t AS (SELECT city, sum(id) AS total FROM sales GROUP BY 1) SELECT max(total) / 2, round(min(total) / max(total), 3) FROM t
SELECT city, round(100 * count(*) / sum(count(*)) OVER (), 1) FROM sales GROUP BY city
SELECT city FROM sales GROUP BY city HAVING sum(id) / 2 > 1 ORDER BY sum(id) / 2 DESC
SELECT x / 2 FROM (SELECT sum(id) AS x FROM sales UNION ALL SELECT count(*) FROM sales) t
SELECT sum(id) / 2 FROM sales UNION ALL SELECT count(*) FROM sales
SELECT count(*) FROM sales UNION ALL SELECT sum(id) / 2 FROM sales
SELECT id FROM sales WHERE id < (SELECT sum(id) / count(*) FROM sales)
SELECT id, (SELECT sum(b.id) / 2 FROM sales b WHERE b.city = a.city) FROM sales a
SELECT city, sum(id) / 2 FROM sales GROUP BY ROLLUP (city)
SELECT DISTINCT ON (city) city, price / 3 FROM sales ORDER BY city, id
CASE WHEN qty <> 4 THEN weight / (qty - 4) END; price / nullif(qty - 4, 0); floor(qty) / 2; round(qty) / 2; abs(qty) / 2; sign(qty) / 2
SELECT id FROM sales WHERE qty <> 4 AND price / (qty - 4) < 0 AND weight / (qty - 4) < 0
! qty / 0; weight / 0; price / 0; qty % 0
SELECT sum(n) / 2 FROM generate_series(1, 10) t (n)
SELECT sum(n) / 2, sum(m) / 2 FROM (VALUES (1, 1 / 3.0), (2, 2)) t (n, m)
SELECT tz::date, price::int, grouping(price::int) AS g, count(*) FROM sales GROUP BY CUBE (tz::date, price::int)
SELECT city, (SELECT count(*) FROM sales b WHERE b.id < t.half) FROM (SELECT city, sum(id) / 2 AS half FROM sales GROUP BY 1) t
-- Times in nanoseconds, and other numbers with many digits. Texts and remainders show all of them.
WITH t AS (SELECT id + 1798761600000000000 AS ns, * FROM sales, generate_series(1, 3) g (n)) SELECT (sum(ns) / count(*))::bigint, ((min(ns) + max(ns)) / 2.0) % 1000, round(sum(ns)::numeric / 7, 2)::text, sum(ns) * 1.0 / 1e9, avg(ns), avg(ns::numeric)::bigint, avg(ns / 3.0)::bigint FROM t
WITH t AS (SELECT id + 1798761600000000000 AS ns, * FROM sales, generate_series(1, 3) g (n)) SELECT ns > price / qty, (ns + qty / 2.0) % 1000, ns / 0.001, ns * (price / 3), ns BETWEEN qty / 2.0 AND ns / 0.5, greatest(ns, price / 3), CASE WHEN paid THEN ns ELSE price / 3 END, (sum(ns) OVER () / 15)::bigint FROM t
WITH t AS (SELECT id + 1798761600000000000 AS ns, * FROM sales, generate_series(1, 3) g (n)) SELECT city, sum(id), sum(id) / 2, sum(ns / 7.0) / 2 FROM t GROUP BY city HAVING sum(ns) / count(*) > avg(price / 3) AND sum(id) > 5
1.0 / 400000000000000000000; (price / 1798761600000000000)::text LIKE '%.00000000000000000%'; 1 / (1.0 / 3000000000000000000000); (price / 7) * (price / 3) * (price / 11) / (price / 13); (price / 4)::float8::text
(weight * 1e25)::numeric; round((weight * 1e25)::numeric / 3, 1); ceil(id + 0.5); ceil(9.5); width_bucket(qty / 3.0, 0, 2, 6); 99999999999999999999999999999999999 > price / 3; price / 4 IN (2.625, 7)
avg(price / 3); avg(DISTINCT qty / 3.0); sum(price / 3); min(price / 3); stddev(price / 3); avg(weight::numeric); percentile_cont(0.5) WITHIN GROUP (ORDER BY price / 3); avg(id::numeric(38, 0))
avg(price / 3) OVER (ORDER BY id); sum(price / 3) OVER (ORDER BY id ROWS 1 PRECEDING); rank() OVER (ORDER BY price / 3); lag(price / 3, 1, 0) OVER (ORDER BY id)
-- Powers, logarithms and rounding
cents / 1024^2; qty^2; -qty^2; 2^3^2; 2 * qty^2; 2^(-1); weight^2; price^2; 2^qty; power(qty, 2) / 5; power(2, qty); power(price, 2); pow(id, 0.5); qty # 5; qty & 6 | 1; 1 << 2 + 1
log(id); log(2, id); ln(id); log10(id); exp(qty); sqrt(id); cbrt(id); log(abs(price)); sqrt(abs(price)); pi(); degrees(weight)
round(weight); round(price); round(price, 1); round(cents, -1); round(weight::numeric, 2); trunc(price, 1); trunc(weight); ceil(price); floor(weight); ceiling(weight); sign(price)
avg(qty); avg(price); avg(weight); round(avg(id), 2); avg(price / 3); avg(price) FILTER (WHERE id < 5); stddev(qty); variance(price); var_pop(weight); corr(qty, weight)
round(avg(id) FILTER (WHERE id IN (1, 4))); (avg(id) FILTER (WHERE id IN (1, 4)))::int
! ln(qty); sqrt(qty); log(qty - qty); power(qty, 0.5); exp(cents); cents * 9223372036854775807; qty * qty * qty * cents::int * cents::int; acos(qty)
-- Casts
weight::int; price::int; price::bigint; (qty / 2.0)::smallint; price::numeric(8, 1); weight::numeric(8, 2); paid::int; qty::boolean; (weight / 3)::numeric; price::float
weight::text; price::text; paid::text; day::text; ts::text; tags::text; (weight * 1e20)::text; qty::numeric::text; city::varchar(2); (ts - day)::text; ts::time::text
(' ' || qty)::int; price::text::numeric; ts::timestamp(0); ts::timestamp(3); ts::date; ts::time
ARRAY[weight, 0.5, NULL]::float8[]::int[]; ARRAY[price]::bigint[]; ARRAY[price / 3]::smallint[]; (CASE WHEN paid THEN ARRAY[weight] END)::int[]; ARRAY[tz]::date[]; ARRAY[ts]::timestamptz[]; (ARRAY[2.5, -3.5])::int[]
! ARRAY[weight * 1e10]::int[]; to_char(ts - day, 'Mon')
! cents::smallint; city::int; price::text::int; price::numeric(3, 1)
(CASE WHEN paid THEN 0 ELSE weight END)::int; coalesce(weight, 0.0)::int; weight::real / 3; trunc(price, 1)::text; floor(price)::text; round(price)::text; ARRAY[ts]::text[]; array_to_string(ARRAY[paid], ',')
round(avg(id), 2) || '%'; round(100.0 * sum(qty) / count(*), 1) || '%'; ceil(sum(id) / 2)::text; (sum(id) / 49)::text
-- NULL and order
greatest(qty, id, NULL); least(price, weight); coalesce(price, 0); nullif(qty, 4); qty IN (3, NULL); qty NOT IN (3, NULL); qty > '10'; price = '10.5'; paid = 't'; qty IS DISTINCT FROM 4
SELECT id FROM sales ORDER BY qty DESC, id
SELECT id FROM sales ORDER BY city, id OFFSET 1 ROWS FETCH FIRST 3 ROWS ONLY
rank() OVER (ORDER BY qty DESC); lag(qty) OVER (ORDER BY id); sum(qty) OVER (ORDER BY city); ntile(2) OVER (ORDER BY id); avg(price) OVER (ORDER BY id)
SELECT count(*), sum(qty), avg(price), json_agg(id), percentile_disc(0.5) WITHIN GROUP (ORDER BY id), array_agg(id) FROM sales WHERE id < 0
-- Strings
city || qty; 'n' || qty + 1; city || weight; city || paid; city || ts; concat(city, NULL, qty, paid, weight, ts); concat_ws('-', city, price, day)
substring(city, 0, 3); substring(city FROM 2); substr(city, -1, 4); substring(city FROM '[a-z]+'); substring(city FROM ' (.)'); left(city, -1); right(city, 2); position('l' IN city)
length(city); upper(city); initcap(city); lpad(city, 5, '*'); split_part(city, ' ', -1); replace(city, '', 'x'); trim(BOTH 'Um' FROM city); reverse(city); md5(city); translate(city, 'lm', 'L')
city LIKE 'U_m'; city ILIKE 'u%'; city ~ '^[A-Z]'; city !~* 'ULM'; regexp_replace(city, '[a-z]', '_'); regexp_replace(city, '(.)l', '\1\1', 'g'); regexp_match(city, '(.)l'); regexp_replace(city, 'l', '$\&'); to_hex(qty)
string_agg(city, ',' ORDER BY id); bool_and(paid); count(DISTINCT city); array_agg(qty ORDER BY id); min(city); mode() WITHIN GROUP (ORDER BY qty)
-- Arrays
tags[1]; tags[0]; array_length(tags, 1); cardinality(tags); 'a' = ANY (tags); array_to_string(tags, ','); tags || ARRAY['q']; tags @> ARRAY['a']; string_to_array(city, ' ')
tags || NULL; NULL || tags; ARRAY[city] || NULL::text
SELECT ARRAY[1] || NULL, INTERVAL '2 days' > '1 day', TIMESTAMP '2026-01-03' - '2026-01-01', make_interval(days => 1)
-- Buckets and percentiles
width_bucket(qty, 0, 10, 5); width_bucket(price, 0, 0.7, 10); width_bucket(weight, 100, 0, 4); width_bucket(qty, ARRAY[0, 4, 9])
percentile_disc(0.5) WITHIN GROUP (ORDER BY id); percentile_disc(0.5) WITHIN GROUP (ORDER BY price DESC); percentile_disc(0) WITHIN GROUP (ORDER BY city); percentile_disc(1) WITHIN GROUP (ORDER BY ts); percentile_cont(0.3) WITHIN GROUP (ORDER BY qty)
! width_bucket(qty, 1, 1, 5); width_bucket(qty, 0, 1, 0); percentile_disc(2) WITHIN GROUP (ORDER BY id)
-- Dates and intervals
day - DATE '2026-01-01'; day + 1; day - qty; day + INTERVAL '1 month'; day + INTERVAL '1 hour'; ts - day; day - '2026-01-01'; (day - DATE '2026-01-01') / 7; day + TIME '10:00'; ts + '1 day'
INTERVAL '5 minutes' * floor(weight); qty * INTERVAL '1 day'; weight * INTERVAL '1 month'; INTERVAL '1 day' / qty; (ts - day) / 2; (ts - day) * 2; ts - day > INTERVAL '30 days'; ts - day + INTERVAL '1 hour'
ts + INTERVAL '1 day 02:03:04'; ts + INTERVAL '1.5 hours'; ts - INTERVAL '1h'; ts + INTERVAL '2 weeks ago'; ts + (qty || ' days')::interval; ts + '90'::interval; ts + INTERVAL '5m'; ts + INTERVAL '1' DAY; ts::time + INTERVAL '1 hour'
age(ts, day); age(day, ts); age(ts, '2020-03-31 12:00'); extract(year FROM age(ts, day)); extract(month FROM age(ts, day)); extract(epoch FROM age(ts, day)); extract(epoch FROM ts - day); extract(day FROM ts - day); extract(second FROM ts - day)
to_char(ts - day, 'DD HH24:MI:SS.MS'); to_char(day - ts, 'DD HH24 HH12 MI SS US'); to_char(ts - day, 'YYYY-MM-DD "or" DDD FMHH24 SSSS')
max(ts - day); avg(ts - day); extract(epoch FROM sum(ts - day)); max(ts) - min(ts)
extract(dow FROM day); extract(isodow FROM day); extract(week FROM day); extract(isoyear FROM day); extract(doy FROM ts); extract(quarter FROM ts); extract(epoch FROM day)
extract(second FROM ts); extract(milliseconds FROM ts); extract(microseconds FROM ts); date_part('second', ts); extract(minute FROM ts) / 7; date_part('hour', ts) / 2; extract(epoch FROM ts)::bigint
date_trunc('hour', ts) + INTERVAL '5 minutes' * floor(extract(minute FROM ts) / 5); date_trunc('week', ts); date_trunc('quarter', ts); date_bin('15 minutes', ts, '2001-01-01'); date(ts); make_date(2026, 1, id::int)
to_char(ts, 'YYYY-MM-DD HH12:MI:SS.MS AM'); to_char(day, 'FMDay, DDth Mon'); to_char(day, 'IYYY-"W"IW'); to_char(day, 'TMMonth')
to_date('2026-03-03', 'YYYY-MM-DD'); to_date('3 mar 26', 'DD Mon YY'); to_date('20260303', 'YYYYMMDD'); to_date('2026-03', 'YYYY-MM'); to_date('2026/3/4', 'yyyy-mm-dd'); to_date('2026 60', 'YYYY DDD'); to_date('2026-10-3', 'IYYY-IW-ID'); to_date(to_char(day, 'Month DDth, YYYY'), 'Month DDth, YYYY')
! to_date('2026-02-30', 'YYYY-MM-DD'); to_date(city, 'YYYY'); to_timestamp('2026-01-01 13', 'YYYY-MM-DD HH'); to_timestamp('2026-01-01 10:61', 'YYYY-MM-DD HH24:MI')
-INTERVAL '1 day 2 hours' * qty; ts < '9999-12-31'; (ts, INTERVAL '1 day') OVERLAPS (ts + INTERVAL '1 day', tz); (day, day) OVERLAPS (day, day + qty); (DATE '2026-02-01', day) OVERLAPS (DATE '2026-01-01', DATE '2026-03-01')
SELECT d::date, count(id) FROM generate_series('2026-03-07'::date, '2026-03-09', '1 day') t (d) LEFT JOIN sales ON day = d GROUP BY 1
ts - day < '1 day'; '30 days' <= ts - day; ts - day = '36 days 02:30'; qty * INTERVAL '1 day' <> '72 hours'; age(ts, day) > '1 month'; qty * INTERVAL '1 minute' > '200'
ts - day BETWEEN '1 hour' AND '2 months'; qty * INTERVAL '1 day' NOT BETWEEN '1 hour' AND '80 hours'
qty * INTERVAL '1 day' IN ('72 hours', '1 week'); ts - day IN ('866:30:00', '1 day', '2 days', '3 days')
SELECT city FROM sales WHERE tz - ts < '1 day' GROUP BY city HAVING max(ts - day) > '1 hour'
make_interval(); make_interval(qty); make_interval(1, 2, 3, qty, 5, 6, weight); make_interval(0, 1, secs => price, days => qty + 1); -make_interval(hours := qty); make_interval(days => NULL)
SELECT make_interval(days => qty), make_interval(mins => count(*)::int) FROM sales GROUP BY make_interval(days => qty)
(date_trunc('month', day) + INTERVAL '1 month - 1 day')::date
! make_interval(1, years => 2); make_interval(minutes => 1); make_interval(1, 2, 3, 4, 5, 6, 7, 8); ts - day < 'soon'; ts - '1 day'
-- JSON
address ->> 'city'; address -> 'city'; address -> 'zip'; address ->> 'zip'; address -> 'geo' ->> 'lat'; address -> 'lines' -> 0; address -> 'lines' ->> -1; address ->> 'none'; address ->> 'geo'; address::text
address#>>'{geo,lat}'; address #> ARRAY['lines', '1']; address #>> ARRAY['city']::text[]; (address ->> 'zip')::int + 1; address ->> 'city' = 'Ulm'; 'Ulm' = address ->> 'city'; address ->> 'city' || '!'; address ->> 'zip' IS NULL
doc::json; doc::jsonb; doc::json -> 'b'; doc::jsonb ->> 'aa'; address::jsonb; address::jsonb -> 'geo'; json_typeof(doc::json); json_array_length(to_json(tags)); json_extract_path_text(address, 'geo', 'lat')
address::jsonb @> '{"city": "Ulm"}'; doc::jsonb @> '{"b": [2.5]}'; doc::jsonb ? 'b'; doc::jsonb -> 'b' = '"t"'
address::jsonb - 'geo'; address::jsonb || '{"a": 1}'; address::jsonb #- '{geo,lat}'; jsonb_set(address::jsonb, '{zip}', '[1]'); (address::jsonb)['lines'][0]; address::jsonb ?| ARRAY['x', 'zip']
SELECT id, jsonb_object_keys(address::jsonb) FROM sales
json_build_object('id', id, 'price', price, 'w', weight, 'ts', ts, 'tags', tags, 'a', address, 'o', json_build_object('p', paid)); json_build_array(id, city); to_json(city); jsonb_build_object('bb', id, 'c', day)
json_agg(city ORDER BY id); json_agg(json_build_object('id', id) ORDER BY id DESC); json_agg(qty ORDER BY id) FILTER (WHERE paid); jsonb_agg(address ORDER BY id); coalesce(json_agg(id) FILTER (WHERE id < 0), '[]')
SELECT address ->> 'city', count(*) FROM sales GROUP BY address ->> 'city'
! city::json; json_build_object(city, 1); json_build_object('a')
