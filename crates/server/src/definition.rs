//! Submitted definitions: they are planned, previewed and compared with a pipeline's state before they run.

pub mod inspect;
pub mod preview;
pub mod upgrade;
