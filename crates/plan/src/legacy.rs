//! Everything that exists only for the stores of earlier releases.

mod failing_rows;
pub(crate) mod identity;
mod lineage;
pub(crate) mod rules;
mod text;
mod versions;

pub(crate) use failing_rows::digest_of_texts;
pub use failing_rows::guarded_formulas;
pub use lineage::lineages;
pub use text::{explain_text, fingerprint};
pub(crate) use versions::older_versions;
