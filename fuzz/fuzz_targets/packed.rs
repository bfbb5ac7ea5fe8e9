//! Feeds target `packed` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("packed");
