//! What the pipelines of a plan mean for each other: their order, the readers of changed columns, and targets with several writers.
//!
//! Readers and writers are those that the server has once the plan is applied, among them the pipelines of other projects.

use super::model::{Action, OutputChange, PipelinePlan, ProjectPlan, Reader};
use highwater_core::error::Error;
use highwater_plan::shared_views::split_name;
use highwater_server::model::footprint::{Dataset, DatasetColumn, Footprint};
use highwater_server::model::writers::{Footprints, Verdict, Writers};
use std::collections::{BTreeMap, BTreeSet};

/// Completes `plan`, and puts its pipelines in order. Several pipelines may write the `shared_targets`.
pub(super) fn resolve(plan: &mut ProjectPlan, shared_targets: &[String]) {
    publish_read_views(plan);
    let footprints = |of: fn(&PipelinePlan) -> Option<&Footprint>| -> Footprints {
        let own = plan.pipelines.iter().map(|pipeline| (&pipeline.name, of(pipeline)));
        let others = plan.others.iter().map(|other| (&other.summary.name, other.footprint.as_ref()));
        own.chain(others).filter_map(|(name, footprint)| Some((name.clone(), footprint?.clone()))).collect()
    };
    let before = footprints(PipelinePlan::present_footprint);
    let after = footprints(|pipeline| pipeline.footprint.as_ref());

    let writers = Writers { before: &before, after: &after, shared_targets: Some(shared_targets) };
    for pipeline in &mut plan.pipelines {
        check_writers(pipeline, &writers);
        if matches!(pipeline.action, Action::Change | Action::Remove) {
            find_readers(pipeline, &after, plan.options.allow_broken_readers);
        }
    }
    refuse_swapped_columns(plan);
    plan.pipelines = in_order(std::mem::take(&mut plan.pipelines));
}

/// Refuses a reader that would have to precede the change of a view, to let go of one column, and to follow it, to get another.
fn refuse_swapped_columns(plan: &mut ProjectPlan) {
    for index in 0..plan.pipelines.len() {
        let reader = &plan.pipelines[index];
        let reads = Vec::from_iter(reader.footprint.iter().flat_map(|it| &it.reads).filter(|read| read.is_view()));
        let is_missing = |writer: &PipelinePlan, read: &Dataset| {
            let has_columns = |view: &Dataset| read.columns.iter().all(|column| view.column(&column.name).is_some());
            split_name(&read.name).0 == writer.name
                && !writer.present_footprint().and_then(|it| it.write_to(read)).is_some_and(has_columns)
        };
        let is_swapped =
            |writer: &&PipelinePlan| holds_view(reader, writer) && reads.iter().any(|read| is_missing(writer, read));
        let Some(writer) = plan.pipelines.iter().find(is_swapped).map(|writer| writer.name.clone()) else { continue };
        let error = Error::invalid(format!(
            "it would need a new view or column of '{writer}' at the moment at which it loses an old one"
        ));
        plan.pipelines[index].refuse(&error.help("keep the old one in this commit, and remove it in the next"));
    }
}

/// Lets each view that a pipeline reads, now or later, count as a target of the pipeline that has it.
fn publish_read_views(plan: &mut ProjectPlan) {
    let mut footprints = Vec::new();
    for PipelinePlan { name, footprint, deployed, .. } in &mut plan.pipelines {
        let present = deployed.iter_mut().flat_map(|deployed| &mut deployed.footprint);
        footprints.extend(footprint.iter_mut().chain(present).map(|footprint| (name.clone(), footprint)));
    }
    for other in &mut plan.others {
        footprints.extend(other.footprint.as_mut().map(|footprint| (other.summary.name.clone(), footprint)));
    }

    let reads = footprints.iter().flat_map(|(_, footprint)| &footprint.reads);
    let read = BTreeSet::from_iter(reads.filter(|read| read.is_view()).map(|read| read.name.clone()));
    for (pipeline, Footprint { views, writes, .. }) in footprints {
        let qualified = |view: &Dataset| format!("{pipeline}.{}", view.name);
        let published = views.extract_if(.., |view| read.contains(&qualified(view)));
        writes.extend(published.map(|view| Dataset { name: qualified(&view), ..view }));
    }
}

/// Refuses `pipeline` if it begins to write a target that has another writer, and warns if it does so already.
fn check_writers(pipeline: &mut PipelinePlan, writers: &Writers) {
    let has_state = pipeline.dry_run.as_ref().is_some_and(|dry_run| dry_run.checkpoint.is_some());
    let Verdict { refusals, warnings } = writers.check(&pipeline.name, pipeline.action == Action::Create && !has_state);
    refusals.iter().for_each(|refusal| pipeline.refuse(refusal));
    pipeline.warnings.extend(warnings);

    // A first start looks for other writers in the targets themselves, and the server does not know the project's list.
    let is_first_start = matches!(pipeline.action, Action::Create | Action::Change) && !has_state;
    if let Some(submission) = pipeline.submission.as_mut().filter(|_| is_first_start) {
        let targets = pipeline.footprint.iter().flat_map(|footprint| &footprint.writes);
        let shared = targets.filter(|target| writers.is_listed(target));
        submission.first_start.shared_sinks = shared.map(|target| target.table.clone()).collect();
    }
}

/// Lists the changed outputs of `pipeline` and their readers. It is refused if it breaks one of those, unless it `may_break` them.
fn find_readers(pipeline: &mut PipelinePlan, after: &Footprints, may_break: bool) {
    let Some(old) = pipeline.present_footprint().cloned() else { return };
    let new = pipeline.footprint.clone().unwrap_or_default();
    let writer = pipeline.name.clone();
    for view in &old.views {
        pipeline.outputs.extend(change_of(view, new.views.iter().find(|other| other.name == view.name)));
    }

    for target in &old.writes {
        let written = new.write_to(target);
        let Some(change) = change_of(target, written) else { continue };
        let has_writer = after.values().any(|footprint| footprint.write_to(target).is_some());
        for (name, footprint) in after.iter().filter(|(name, _)| **name != writer) {
            let read = Vec::from_iter(footprint.reads_of(target).flat_map(|read| &read.columns));
            let is_among =
                |names: &[String], column: &DatasetColumn| names.iter().any(|it| it.eq_ignore_ascii_case(&column.name));
            let is_lost = |column: &DatasetColumn| {
                let has_new_type =
                    written.and_then(|it| it.column(&column.name)).is_some_and(|it| it.data_type == column.data_type);
                is_among(&change.removed, column)
                    || (is_among(&change.retyped, column) && (!has_new_type || target.is_view()))
            };
            let names_of = |is_wanted: &dyn Fn(&DatasetColumn) -> bool| {
                Vec::from_iter(BTreeSet::from_iter(read.iter().filter(|it| is_wanted(it)).map(|it| it.name.clone())))
            };
            let lost = names_of(&is_lost);
            let columns = names_of(&|it| {
                [&change.removed, &change.retyped, &change.redefined].iter().any(|all| is_among(all, it))
            });
            let is_whole = change.is_dropped || change.has_other_rows;
            if footprint.reads_of(target).next().is_none() || (columns.is_empty() && !is_whole) {
                continue;
            }

            let is_broken = !lost.is_empty() || !has_writer;
            // The server never breaks the reader of a view.
            if is_broken && (!may_break || target.is_view()) {
                let what = if lost.is_empty() {
                    format!("{}, which would have no writer", change.target)
                } else {
                    format!("{} of {}, which would be removed or get another type", lost.join(", "), change.target)
                };
                let error = Error::invalid(format!("pipeline '{name}' reads {what}"));
                pipeline.refuse(&error.help(if !target.is_view() {
                    "change that pipeline, too, or pass --allow-broken-readers"
                } else if lost.is_empty() {
                    "keep the view, or change or remove that pipeline, too"
                } else {
                    "change that pipeline, too; to rename or retype a column, add the new one beside it"
                }));
            }
            let target = change.target.clone();
            pipeline.downstream.push(Reader { pipeline: name.clone(), target, columns, through: None, is_broken });
        }
        pipeline.outputs.push(change);
    }
    add_indirect_readers(pipeline, after);
}

/// Adds the pipelines that read from the readers of `pipeline`, at any distance.
fn add_indirect_readers(pipeline: &mut PipelinePlan, after: &Footprints) {
    let mut next = 0;
    while let Some(through) = pipeline.downstream.get(next).map(|reader| reader.pipeline.clone()) {
        next += 1;
        for (name, footprint) in after {
            let is_known = *name == pipeline.name || pipeline.downstream.iter().any(|reader| reader.pipeline == *name);
            let read = after[&through].writes.iter().find(|target| footprint.reads_of(target).next().is_some());
            pipeline.downstream.extend(read.filter(|_| !is_known).map(|target| Reader {
                pipeline: name.clone(),
                target: target.label(),
                columns: Vec::new(),
                through: Some(through.clone()),
                is_broken: false,
            }));
        }
    }
}

/// The change from the output `old` to `new`, if there is one.
fn change_of(old: &Dataset, new: Option<&Dataset>) -> Option<OutputChange> {
    let mut change = OutputChange { target: old.label(), ..OutputChange::default() };
    let Some(new) = new else { return Some(OutputChange { is_dropped: true, ..change }) };
    change.has_other_rows = old.lineage != new.lineage;
    change.added = new.columns.iter().filter(|it| old.column(&it.name).is_none()).map(|it| it.name.clone()).collect();
    for column in &old.columns {
        match new.column(&column.name) {
            None => change.removed.push(column.name.clone()),
            Some(other) if other.data_type != column.data_type => change.retyped.push(column.name.clone()),
            Some(other) if other.lineage != column.lineage => change.redefined.push(column.name.clone()),
            Some(_) => {}
        }
    }
    let columns = [&change.added, &change.removed, &change.retyped, &change.redefined];
    (change.has_other_rows || columns.iter().any(|names| !names.is_empty())).then_some(change)
}

/// `waiting` with each pipeline after those that must precede it. Pipelines in a cycle keep the order of their names.
fn in_order(mut waiting: Vec<PipelinePlan>) -> Vec<PipelinePlan> {
    // Removals come last, so that a failed change never has to bring a pipeline back.
    waiting.sort_by_key(|pipeline| pipeline.action == Action::Remove);
    let predecessors = |later: usize| {
        Vec::from_iter(
            (0..waiting.len()).filter(|other| *other != later && precedes(&waiting[*other], &waiting[later])),
        )
    };
    let predecessors = Vec::from_iter((0..waiting.len()).map(predecessors));
    let mut waiting = BTreeMap::from_iter(waiting.into_iter().enumerate());
    let mut ordered = Vec::new();
    while let Some(first) = waiting.keys().next().copied() {
        let is_ready = |index: &usize| predecessors[*index].iter().all(|other| !waiting.contains_key(other));
        let next = waiting.keys().copied().find(is_ready).unwrap_or(first);
        ordered.extend(waiting.remove(&next));
    }
    ordered
}

/// True if `one` must be applied before `other`. A writer precedes its reader, unless the reader first has to let go of a column.
fn precedes(one: &PipelinePlan, other: &PipelinePlan) -> bool {
    let (Some(first), Some(second)) = (&one.footprint, &other.footprint) else {
        let is_due = other.action == Action::Remove && one.action != Action::Remove;
        return holds_view(one, other) || (is_due && !holds_view(other, one));
    };
    let lets_go = |reader, writer| goes_first(reader, writer) || holds_view(reader, writer);
    (second.reads_from(first) && !lets_go(other, one)) || lets_go(one, other)
}

/// True if the server would refuse the change of `writer` as long as the present version of `reader` reads its view.
fn holds_view(reader: &PipelinePlan, writer: &PipelinePlan) -> bool {
    let mut views = reader.present_footprint().into_iter().flat_map(|it| &it.reads).filter(|read| read.is_view());
    views.any(|view| {
        writer.outputs.iter().filter(|change| change.target == view.label()).any(|change| {
            change.is_dropped || change.removed.iter().chain(&change.retyped).any(|name| view.column(name).is_some())
        })
    })
}

/// True if the present version of `reader` needs a column that `writer` removes, and its next one needs none that `writer` adds.
fn goes_first(reader: &PipelinePlan, writer: &PipelinePlan) -> bool {
    let reads_any = |footprint: Option<&Footprint>, of: fn(&OutputChange) -> &Vec<String>| {
        writer.outputs.iter().any(|change| {
            let mut reads = footprint.iter().flat_map(|it| &it.reads).filter(|read| read.label() == change.target);
            reads.any(|read| of(change).iter().any(|name| read.column(name).is_some()))
        })
    };
    reads_any(reader.present_footprint(), |change| &change.removed)
        && !reads_any(reader.footprint.as_ref(), |change| &change.added)
}
