//! Values and their types as text, in Flink's notation.

pub(crate) mod flink_text;
pub(crate) mod to_string;
pub mod type_of;
