//! A process of a run: its workers and background threads, its resources, the processes that it starts, and its end.

mod container;
pub mod control;
pub mod huge_pages;
pub mod io_thread;
pub mod memory;
pub mod spawn;
pub mod throttle;
pub mod usage;
pub(crate) mod worker;
