//! Feeds target `spreadsheet` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("spreadsheet");
