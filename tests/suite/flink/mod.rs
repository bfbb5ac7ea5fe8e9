//! Flink's dialect and options, compared with the answers that Flink gave.

#[cfg(all(feature = "delta", feature = "iceberg"))]
mod catalogs;
mod expressions;
mod jobs;
mod options;
mod pasted;
mod programs;
mod shop;
