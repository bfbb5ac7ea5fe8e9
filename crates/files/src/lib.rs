//! The connectors `file` and `delta`, over directories, object stores and HDFS.

pub mod delta;
pub mod file;
mod storage;

pub use storage::aws::aws_credentials;
