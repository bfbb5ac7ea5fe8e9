-- Files of each kind, a changelog with a key, and a Delta table, that are read half-way.
SET 'pipeline.name' = 'half_read';
SET 'checkpoint_store' = 'store';
SET 'tick' = '10 rows';
SET 'checkpoint_interval' = '1 epochs';

CREATE TABLE lines (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'in/rows.jsonl', 'format' = 'json');
CREATE TABLE packed (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'in/rows.jsonl.gz', 'format' = 'json');
CREATE TABLE parquet (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'in/rows.parquet', 'format' = 'parquet');
CREATE TABLE avro (id BIGINT, txt STRING) WITH ('connector' = 'file', 'path' = 'in/rows.avro', 'format' = 'avro');
CREATE TABLE changes (id BIGINT, txt STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'file', 'path' = 'in/changes.jsonl', 'format' = 'debezium-json');
CREATE TABLE delta (id BIGINT, txt STRING) WITH ('connector' = 'delta', 'path' = 'lake');

CREATE TABLE lines_copies WITH ('connector' = 'file', 'path' = 'out/lines/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM lines;
CREATE TABLE packed_copies WITH ('connector' = 'file', 'path' = 'out/packed/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM packed;
CREATE TABLE parquet_copies WITH ('connector' = 'file', 'path' = 'out/parquet/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM parquet;
CREATE TABLE avro_copies WITH ('connector' = 'file', 'path' = 'out/avro/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM avro;
CREATE TABLE delta_copies WITH ('connector' = 'file', 'path' = 'out/delta/', 'format' = 'json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM delta;
CREATE TABLE changes_copies WITH ('connector' = 'file', 'path' = 'out/changes/', 'format' = 'debezium-json', 'sink.rolling.interval' = '1ms') AS SELECT * FROM changes;
