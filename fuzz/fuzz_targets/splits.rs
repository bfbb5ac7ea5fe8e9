//! Feeds target `splits` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("splits");
