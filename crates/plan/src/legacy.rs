//! Everything that exists only for the stores of earlier releases.

pub(crate) mod rules;
mod versions;

pub(crate) use versions::older_versions;
