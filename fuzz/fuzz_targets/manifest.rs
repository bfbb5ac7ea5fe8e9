//! Feeds target `manifest` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("manifest");
