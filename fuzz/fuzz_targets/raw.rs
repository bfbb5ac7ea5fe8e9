//! Feeds target `raw` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("raw");
