//! Refuses a submission that ends the pipeline of another file, or that becomes the second writer of a target.

use super::Accepted;
use crate::cluster::record::{Definition, Name};
use crate::cluster::state::State;
use crate::definition::submission::Submission;
use crate::model::footprint::{Dataset, Footprint};
use crate::model::outputs::{Effect, OutputEffect, OutputKind};
use crate::model::writers::{Footprints, Verdict, Writers};
use crate::node::Server;
use highwater_core::access::resolve;
use highwater_core::error::{Error, Result};
use std::path::Path;

impl Server {
    /// Compares `submission` with the pipelines in `state`. It `has_state` if it would begin at a checkpoint or a savepoint.
    pub(super) fn collisions(
        &self,
        state: &State,
        accepted: &Accepted,
        submission: &Submission,
        has_state: bool,
    ) -> Result<Verdict> {
        // The plan of a project has made these checks for the state that all its changes lead to.
        if submission.owner.is_some() {
            return Ok(Verdict::default());
        }
        let Accepted { name, definition, footprint, is_named, .. } = accepted;
        let known = state.pipelines.get(name).filter(|known| known.is_listed());
        let spec = known.and_then(|known| known.spec.as_ref()).map(|recorded| &recorded.spec);
        let replaced = known.zip(spec).and_then(|(known, spec)| known.definition(spec.version));
        if replaced.is_some_and(|replaced| replaced.is_same(definition)) {
            return Ok(Verdict::default());
        }

        let before = self.present_footprints(state, name, footprint)?;
        let mut after = before.clone();
        after.insert(name.to_string(), footprint.clone());
        let writers = Writers { before: &before, after: &after, shared_targets: None };
        let mut verdict = writers.check(name.as_str(), known.is_none() && !has_state);

        // A request that names the pipeline or its version knows what it replaces.
        if let Some((replaced, present)) = replaced.zip(before.get(name.as_str()))
            && !is_named
            && submission.replaces.is_none()
            && let Some(output) = output_of_other_file(replaced, present, definition, footprint)
        {
            let file = spec.and_then(|spec| spec.owner.as_ref()).map_or_else(
                || Path::new(&replaced.folder).join(&replaced.file).display().to_string(),
                |owner| format!("project '{}'", owner.project),
            );
            let message =
                format!("it would replace the pipeline of {file}, and {} would get no more rows", output.label());
            let help = format!(
                "to keep both, give this one another name with --name; to replace that one, pass --name {name}"
            );
            verdict.refusals.insert(0, Error::invalid(message).help(help));
        }
        if let Some(owner) = spec.and_then(|spec| spec.owner.as_ref()) {
            verdict.warnings.push(format!(
                "pipeline '{name}' belongs to project '{}', which replaces this version when it is next applied",
                owner.project
            ));
        }
        Ok(verdict)
    }

    /// The footprints of the pipelines in `state`, as far as they matter to the `next` one of pipeline `name`.
    fn present_footprints(&self, state: &State, name: &Name, next: &Footprint) -> Result<Footprints> {
        let versions = state.present_versions();
        let mut footprints = Footprints::new();
        let mut missing = Vec::new();
        for ((other, version), kept) in versions.iter().zip(self.kept_footprints(&versions)?) {
            match kept {
                None if other != name => missing.push((other, *version)),
                kept => {
                    let found = kept.or_else(|| self.find_footprint(other, *version).ok());
                    footprints.extend(found.map(|footprint| (other.to_string(), footprint)));
                }
            }
        }

        // Versions from before 0.5.0 have to be planned, which only a new target is worth. One that cannot be planned does not run.
        let own = footprints.get(name.as_str());
        if next.writes.iter().any(|target| !target.is_shared && own.is_none_or(|own| own.write_to(target).is_none())) {
            for (other, version) in missing {
                footprints.extend(self.find_footprint(other, version).ok().map(|found| (other.to_string(), found)));
            }
        }
        Ok(footprints)
    }
}

/// The refusal to replace the rows of `views` of pipeline `name` unasked, because a pipeline that reads one as append-only would fail.
pub(super) fn refusal_for_readers(state: &State, name: &Name, views: &[String]) -> Option<Error> {
    let with_reader = |view| Some((view, *state.append_only_readers(name, view).first()?));
    let (view, reader) = views.iter().map(String::as_str).find_map(with_reader)?;
    let error = Error::invalid(format!(
        "view \"{view}\" would get other rows, but pipeline '{reader}' cannot take back those that it has read"
    ));
    Some(error.help(
        "pass --recompute, and then reprocess that pipeline; or pass --from-now, which applies the change only to the rows to come",
    ))
}

/// A warning for each pipeline that reads an append-only view which pipeline `name` computes again, according to `effects`.
pub(super) fn warn_of_readers(state: &State, name: &Name, effects: &[OutputEffect]) -> Vec<String> {
    let mut warnings = Vec::new();
    for view in effects.iter().filter(|it| it.kind == OutputKind::View && it.effect == Effect::Recomputed) {
        warnings.extend(state.append_only_readers(name, &view.name).into_iter().map(|reader| {
            format!(
                "pipeline '{reader}' cannot take back rows of append-only view \"{}\", and fails if any that it has read are replaced",
                view.name
            )
        }));
    }
    warnings
}

/// A sink or view of `old` that would get no more rows if `new`, an unrelated file, replaced it. None if `new` is an edit or a copy of `old`.
fn output_of_other_file<'a>(
    old: &Definition,
    before: &'a Footprint,
    new: &Definition,
    after: &Footprint,
) -> Option<&'a Dataset> {
    let path_of = |it: &Definition| resolve(Path::new(&it.folder)).unwrap_or_default().join(&it.file);
    let is_same_file = path_of(old) == path_of(new);
    let within_directory = |it: &Definition| Path::new(&it.folder).strip_prefix(&it.directory).ok().map(Path::to_owned);
    let may_be_checkout = within_directory(old) == within_directory(new);
    if is_same_file || before.digest == after.digest {
        return None;
    }

    // Unrelated files often have views of the same name, so views count only where there are no targets.
    let outputs = if before.writes.is_empty() { &before.views } else { &before.writes };
    let is_kept = |output: &Dataset| {
        after.write_to(output).is_some() || output.is_view() && after.views.iter().any(|view| view.name == output.name)
    };
    if may_be_checkout && outputs.iter().any(is_kept) {
        return None;
    }
    outputs.iter().find(|output| !is_kept(output))
}
