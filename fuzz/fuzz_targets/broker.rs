//! Feeds target `broker` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("broker");
