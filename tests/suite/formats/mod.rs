//! Formats within pipelines, compared with what other projects' libraries read and write.

mod avro_schemas;
mod bad_records;
mod foreign;
mod foreign_confluent;
mod foreign_text;
mod found_columns;
mod grown_scales;
mod json_kernels;
mod keys_and_formats;
mod messages;
mod objects;
