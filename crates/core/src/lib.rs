//! What every other crate of Highwater builds on: errors, time, batches of rows and the form of state.

pub mod access;
pub mod batch;
pub mod bundle;
pub mod error;
pub mod fail;
pub mod loopback;
pub mod memory;
pub mod open_files;
pub mod private;
pub mod state;
pub mod tasks;
pub mod terminal;
pub mod text;
pub mod time;
pub mod tls;
