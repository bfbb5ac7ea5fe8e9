-- A directory, a Delta table and a folder of an object store that are followed.
SET 'pipeline.name' = 'followed';
SET 'checkpoint_store' = 'store';
SET 'tick' = '20ms';
SET 'checkpoint_interval' = '100ms';

CREATE TABLE files (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'in/', 'format' = 'json', 'scan.follow' = 'true', 'scan.follow.interval' = '100ms');
CREATE TABLE delta (id BIGINT, txt STRING) WITH ('connector' = 'delta', 'path' = 'lake', 'scan.follow' = 'true', 'scan.follow.interval' = '100ms');
CREATE TABLE objects (id BIGINT, txt STRING) WITH (
  'connector' = 'file', 'path' = 'gs://bucket/in/', 'format' = 'json', 'scan.follow' = 'true', 'scan.follow.interval' = '100ms',
  'gs.endpoint' = '$ADDRESS', 'gs.service-account-key' = '{"disable_oauth": true, "client_email": "", "private_key": "", "private_key_id": ""}'
);

CREATE TABLE files_copies WITH ('connector' = 'file', 'path' = 'out/files/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM files;
CREATE TABLE delta_copies WITH ('connector' = 'file', 'path' = 'out/delta/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM delta;
CREATE TABLE objects_copies WITH ('connector' = 'file', 'path' = 'out/objects/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM objects;
