//! Feeds target `glue` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("glue");
