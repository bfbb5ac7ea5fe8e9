//! Feeds target `parquet` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("parquet");
