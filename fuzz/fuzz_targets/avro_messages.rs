//! Feeds target `avro_messages` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("avro_messages");
