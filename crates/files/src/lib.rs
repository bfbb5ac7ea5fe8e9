//! The connectors `file`, `delta` and `iceberg`, over directories, object stores and HDFS.

// a build without one of the formats leaves parts of the shared modules unused
#![cfg_attr(not(all(feature = "delta", feature = "iceberg")), allow(dead_code, unused_imports))]

pub mod delta;
pub mod file;
pub mod iceberg;
mod lake;
mod storage;
mod threads;
