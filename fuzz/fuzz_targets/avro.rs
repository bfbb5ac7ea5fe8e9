//! Feeds target `avro` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("avro");
