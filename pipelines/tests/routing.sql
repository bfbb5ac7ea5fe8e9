-- Each shipment reaches exactly one sink, also at the limits of a route and without a weight.

USE PIPELINE '../routing.sql';

INSERT INTO shipments VALUES (1, 'eu', 51), (2, 'eu', 50), (3, 'us', 1), (4, 'us', 0), (5, 'us', NULL);
ASSERT TABLE freight (id) IS VALUES (1);
ASSERT TABLE parcels (id, region) IS VALUES (2, 'eu'), (3, 'us');
ASSERT TABLE review (id) IS VALUES (4), (5);
