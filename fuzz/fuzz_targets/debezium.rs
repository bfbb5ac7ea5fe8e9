//! Feeds target `debezium` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("debezium");
