//! Feeds target `control` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("control");
