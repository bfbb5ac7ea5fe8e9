-- Copies each table of a schema of PostgreSQL into an Iceberg table, and applies its inserts, updates and deletions once a minute.
-- The server needs wal_level = logical, and each table a primary key.
--
--   highwater run pipelines/database_to_iceberg.sql
--   highwater state rm pipelines/database_to_iceberg.sql --all     # afterwards: drops the replication slot

SET 'pipeline.name' = 'shop_to_lake';
SET 'checkpoint_store' = 'checkpoints';

CREATE MIRROR shop
FROM ('connector' = 'postgres', 'url' = 'postgres://localhost:5432/shop', 'table-name' = 'public.*')
INTO (
  'connector' = 'iceberg',
  'uri' = 'http://127.0.0.1:8181',
  'catalog-database' = 'shop',
  'catalog-table' = '{table}',
  'sink.rolling.interval' = '1 min'
);
