//! Feeds target `json_framing` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("json_framing");
