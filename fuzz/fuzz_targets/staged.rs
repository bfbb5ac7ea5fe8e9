//! Feeds target `staged` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("staged");
