//! A process of a run: its workers and background threads, its resources, the processes that it starts, and its end.

pub(crate) mod budget;
mod container;
pub mod control;
pub(crate) mod handover;
pub mod huge_pages;
pub mod io_thread;
pub mod memory;
pub mod spawn;
pub mod throttle;

pub use crate::metrics::usage;
