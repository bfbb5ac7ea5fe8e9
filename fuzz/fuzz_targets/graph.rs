//! Feeds target `graph` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("graph");
