//! The types that the API answers with, and that the command line and the page read.

pub mod audit;
pub(crate) mod history;
pub mod live;
pub mod members;
pub mod rows;
pub(crate) mod samples;
pub(crate) mod sinks;
pub mod view;
pub mod vocabulary;
