//! Feeds target `webhook_body` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("webhook_body");
