//! Feeds target `handshake` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("handshake");
