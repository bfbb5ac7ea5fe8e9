//! Feeds target `json` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("json");
