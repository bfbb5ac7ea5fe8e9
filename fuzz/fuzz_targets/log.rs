//! Feeds target `log` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("log");
