CREATE CATALOG hive WITH ('type' = 'hive');
USE CATALOG lake;
USE shop;
CREATE TABLE words (word STRING, n INT) WITH ('connector' = 'file', 'path' = 'words.csv', 'format' = 'csv');
SELECT word FROM words;
