//! Feeds target `variant` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("variant");
