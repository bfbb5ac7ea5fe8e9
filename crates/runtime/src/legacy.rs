//! Code that exists only for the stores of earlier releases.

pub(crate) mod partition_keys;
