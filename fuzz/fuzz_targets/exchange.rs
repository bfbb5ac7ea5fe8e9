//! Feeds target `exchange` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("exchange");
