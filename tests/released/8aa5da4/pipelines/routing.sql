-- Sends each shipment to one of three sinks, by its weight. The parcels get a directory for each region.
--
--   highwater run pipelines/routing.sql

SET 'pipeline.name' = 'routing';

CREATE TABLE shipments (id BIGINT, region STRING, kilos INT)
WITH ('connector' = 'file', 'path' = 'examples/shipments.jsonl', 'format' = 'json');

CREATE VIEW routed AS
SELECT *, CASE WHEN kilos > 50 THEN 'freight' WHEN kilos > 0 THEN 'parcel' ELSE 'review' END AS route
FROM shipments;

CREATE TABLE freight WITH ('path' = 'routed/freight/') LIKE shipments;
CREATE TABLE parcels PARTITIONED BY (region) WITH ('path' = 'routed/parcels/') LIKE shipments;
CREATE TABLE review WITH ('path' = 'routed/review/') LIKE shipments;

INSERT INTO freight SELECT * EXCEPT (route) FROM routed WHERE route = 'freight';
INSERT INTO parcels SELECT * EXCEPT (route) FROM routed WHERE route = 'parcel';
INSERT INTO review SELECT * EXCEPT (route) FROM routed WHERE route = 'review';
