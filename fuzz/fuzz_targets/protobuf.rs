//! Feeds target `protobuf` of `highwater_fuzzing`.
#![no_main]

highwater_fuzz::feed!("protobuf");
