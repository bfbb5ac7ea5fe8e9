-- Output and casts
tz; ARRAY[tz]; tz::text; 'at ' || tz; to_json(tz); tz::date; date(tz); tz::time; tz::timestamp; ts::timestamptz; day::timestamptz; ts::text::timestamptz; tz::text::timestamptz; tz::text::timestamp; coalesce(tz, ts)
-- Literals
TIMESTAMPTZ '2026-03-08 02:30'; '2026-11-01 01:30'::timestamptz; '2026-07-01 12:00+02'::timestamptz; TIMESTAMP '2026-07-01 12:00:00+02'; TIMESTAMPTZ '2026-07-01 12:00:00 Asia/Tokyo'; current_date = now()::date; localtimestamp = now()::timestamp
tz > '2026-01-01'; tz = '2026-11-01 01:30:00'; tz BETWEEN '2026-01-01T03:00:00Z' AND '2026-03-07 17:00'; tz IN ('2026-11-01 01:30:00', '2026-01-01 08:37:00'); tz >= DATE '2026-01-01'; tz > ts; ts < TIMESTAMPTZ '2026-03-02 16:00:00Z'; tz - ts; tz + INTERVAL '1 day' > ts::timestamptz
SELECT '2026-07-01 12:00'::timestamptz, '2026-07-01 01:00Z'::timestamptz::date, '2026-07-01 01:00Z'::timestamptz::text
-- Parts
date_trunc('day', tz); date_trunc('hour', tz); date_trunc('week', tz); date_trunc('month', tz); date_trunc('month', day); date_trunc('day', tz, 'Asia/Tokyo'); date_bin('1 day', tz, '2026-01-01')
extract(hour FROM tz); extract(dow FROM tz); extract(year FROM tz) = 2026; extract(epoch FROM tz); extract(second FROM tz); date_part('day', tz); floor(extract(epoch FROM tz) / 300) * 300
SELECT date_trunc('day', tz), tz::date, count(*) FROM sales GROUP BY 1, 2 ORDER BY 1
SELECT a.id, b.id FROM sales a JOIN sales b ON a.tz::date = b.ts::date
SELECT tz FROM sales UNION ALL SELECT ts FROM sales
-- Arithmetic and other zones
tz + INTERVAL '1 day'; tz + INTERVAL '24 hours'; tz - INTERVAL '6 months'; qty * INTERVAL '1 day' + tz; age(tz, '2025-06-30'); age(day) = age(current_date, day)
tz - '2026-01-01'; '2026-07-01 12:00+02' - tz; ts - '2026-01-01 10:00'; extract(day FROM tz - '2026-01-01')
tz + make_interval(mins => qty); tz - make_interval(days => qty); day + make_interval(0, qty)
tz AT TIME ZONE 'Asia/Tokyo'; ts AT TIME ZONE 'America/New_York'; timezone('utc', tz); tz AT TIME ZONE '+02:00'; tz AT TIME ZONE 'UTC-3'; ts AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Berlin'; day AT TIME ZONE 'UTC'; (tz + INTERVAL '4 months') AT TIME ZONE 'CET'
SELECT d FROM generate_series(TIMESTAMPTZ '2026-03-07', TIMESTAMPTZ '2026-03-10', INTERVAL '1 day') AS t (d)
SELECT generate_series(DATE '2026-03-07', DATE '2026-03-10', INTERVAL '1 day')
-- Templates
to_char(tz, 'YYYY-MM-DD HH24:MI OF'); to_char(tz, 'TZH:TZM'); to_char(tz, 'HH24 TZ'); to_timestamp(cents); to_timestamp(weight)::date
to_timestamp('2026-03-02 12:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US'); to_timestamp('2026-03-02T01:02:03.5 -03:30', 'YYYY-MM-DD"T"HH24:MI:SS.MS TZH:TZM'); to_timestamp('3/2/2026 12:05 am', 'MM/DD/YYYY HH12:MI AM'); ts >= to_timestamp('2026-03-02 15', 'YYYY-MM-DD HH24')
