//! Functions of texts and bytes.

pub(crate) mod encodings;
pub(crate) mod extract;
pub(crate) mod hashes;
pub(crate) mod printf;
pub(crate) mod regexes;
pub(crate) mod splits;
pub(crate) mod standard;
pub(crate) mod substrings;
pub(crate) mod urls;
pub(crate) mod words;
