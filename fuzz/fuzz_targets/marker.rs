//! Feeds target `marker` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("marker");
