//! Feeds target `options` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("options");
