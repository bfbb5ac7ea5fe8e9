//! Feeds target `ledger` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("ledger");
