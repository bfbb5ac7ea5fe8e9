//! The program under faults: its processes killed and frozen, its broker lost, its store full or damaged, its network cut. What a reader of
//! committed records sees is what the test counts itself. README.md lists which fault is tested where.

mod brokers;
mod deaths;
pub mod job;
mod links;
mod networks;
mod points;
mod rows;
mod stores;
mod topics;
