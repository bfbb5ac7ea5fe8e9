//! The rule that a target has one writer, unless it is said to be shared. `plan` applies it to a project, and the server to a submission.
//!
//! Only a new writer is refused, so pipelines that write one target already can still be changed.

use super::footprint::{Dataset, Footprint};
use highwater_core::error::Error;
use std::collections::BTreeMap;
use std::path::Path;

/// The footprints of pipelines, by their names.
pub type Footprints = BTreeMap<String, Footprint>;

/// The pipelines of a server before and after a change.
pub struct Writers<'a> {
    /// The pipelines as they are.
    pub before: &'a Footprints,
    /// The pipelines as they would be.
    pub after: &'a Footprints,
    /// The `shared_targets` of the project that makes the change; none for a single submission.
    pub shared_targets: Option<&'a [String]>,
}

/// The outcome for one pipeline.
#[derive(Default)]
pub struct Verdict {
    /// An error for each target that it would begin to write beside another pipeline.
    pub refusals: Vec<Error>,
    /// A sentence for each target that it writes beside another pipeline already.
    pub warnings: Vec<String>,
}

impl Writers<'_> {
    /// Checks the targets of pipeline `name`, which `starts_over` if it is new and has no state.
    pub fn check(&self, name: &str, starts_over: bool) -> Verdict {
        let mut verdict = Verdict::default();
        let targets = self.after.get(name).into_iter().flat_map(|own| &own.writes);
        for target in targets.filter(|target| !target.is_shared && !self.is_listed(target)) {
            let earlier = other_writers(self.before, name, target);
            let later = other_writers(self.after, name, target);
            let label = target.label();

            if self.before.get(name).is_some_and(|own| own.write_to(target).is_some()) {
                if !later.is_empty() {
                    verdict.warnings.push(format!("{label} is also written by {}", quoted(&later)));
                }
            } else if starts_over && let Some(first) = earlier.first() {
                // This is what a changed name looks like. Removing the old pipeline does not remove its rows.
                let message = format!(
                    "it would begin without state, and write {label}, which has the rows of {}",
                    quoted(&earlier)
                );
                let keep = match self.shared_targets {
                    Some(_) => "keep the name and rename only the file".to_owned(),
                    None => format!("submit a renamed file with --name {first}"),
                };
                let help = format!("state belongs to a name, so {keep}; or, {}", self.how_to_share(target));
                verdict.refusals.push(Error::invalid(message).help(help));
            } else if !later.is_empty() {
                let error = Error::invalid(format!("{label} would also be written by {}", quoted(&later)));
                let help = format!("remove the other writer first; or, {}", self.how_to_share(target));
                verdict.refusals.push(error.help(help));
            }
        }
        verdict
    }

    /// True if the project lists `target` as shared.
    pub fn is_listed(&self, target: &Dataset) -> bool {
        self.shared_targets.unwrap_or_default().iter().any(|shared| Path::new(&target.name).ends_with(shared))
    }

    fn how_to_share(&self, target: &Dataset) -> String {
        let option = "if both are meant to write it, add 'sink.shared' = 'true' to the options of the sink";
        match self.shared_targets {
            Some(_) => format!("{option}, or \"{}\" to shared_targets in highwater.toml", target.name),
            None => option.to_owned(),
        }
    }
}

fn other_writers<'a>(all: &'a Footprints, name: &str, target: &Dataset) -> Vec<&'a str> {
    let others = all.iter().filter(|(other, footprint)| *other != name && footprint.write_to(target).is_some());
    others.map(|(other, _)| other.as_str()).collect()
}

fn quoted(names: &[&str]) -> String {
    format!("'{}'", names.join("' and '"))
}
