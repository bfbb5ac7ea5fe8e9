//! The formats in which a plan is explained.

use clap::ValueEnum;
use highwater_plan::Plan;

/// Output format of EXPLAIN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A tree from the sinks down
    Text,
    /// Machine-readable JSON
    Json,
    /// A Mermaid flowchart
    Mermaid,
}

impl Format {
    /// `plan` in this format.
    pub fn explain(self, plan: &Plan) -> String {
        match self {
            Format::Text => plan.explain_text().trim_end().to_owned(),
            Format::Json => format!("{:#}", plan.explain_json()),
            Format::Mermaid => plan.explain_mermaid().trim_end().to_owned(),
        }
    }
}
