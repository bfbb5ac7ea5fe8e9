//! Functions of values that hold other values: arrays, maps, structured types and bitmaps.

pub(crate) mod bitmaps;
pub(crate) mod lists;
pub(crate) mod maps;
pub(crate) mod objects;
