//! Feeds target `savepoint` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("savepoint");
