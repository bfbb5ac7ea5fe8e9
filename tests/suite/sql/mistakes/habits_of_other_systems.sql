CREATE TABLE events (lat DOUBLE, lon DOUBLE, prices ARRAY<INT>, payload VARIANT)
WITH ('connector' = 'file', 'path' = 'events.jsonl', 'format' = 'json');

SELECT geo_distance(lat, lon, 52.5, 13.4) FROM events;
SELECT array_sort(prices, p -> p + 1) FROM events;
SELECT payload['tags'][1] FROM events;
SELECT sum(payload.price) FROM events;
