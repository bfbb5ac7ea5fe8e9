//! Feeds target `sql` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("sql");
