//! Feeds target `object` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("object");
