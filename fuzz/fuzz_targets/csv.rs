//! Feeds target `csv` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("csv");
