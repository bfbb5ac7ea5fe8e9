//! Joins of append-only inputs. Inputs with retractions are joined as collections, by the runtime.

pub mod append_join;
pub mod as_of;
pub mod bounded_join;
pub mod window_join;
