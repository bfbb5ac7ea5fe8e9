//! Feeds target `state` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("state");
