//! `VARIANT` at the edges: its JSON [`text`] is checked when it is read, and copied when it is written.
//!
//! Parquet has a [`binary`] encoding. The other formats without JSON values store the text in a string.

pub mod binary;
pub mod numbers;
pub(crate) mod shredded;
pub mod text;
