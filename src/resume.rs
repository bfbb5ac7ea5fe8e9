//! Plans a definition for the checkpoint that it resumes.
//!
//! The settings name the store, the checkpoint has the planner's [`Choices`], and the definition is planned once with them. The result
//! follows from the definition and the checkpoint alone, except for the order of new joins and the columns of new tables, which depend on data.

use crate::legacy;
use crate::legacy::fallbacks::with_fallbacks;
use crate::replanning::{Planner, all};
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::schemas::read_refusals;
use highwater_checkpoint::store::Store;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::mirrors::digest_of;
use highwater_plan::{Choices, Connectors, Fallback, Plan, Rules};
use highwater_runtime::{StartFrom, checkpoint_to_restore};
use highwater_sql::{Text, graph, table_of_source};
use highwater_start::fit::Fit;
use highwater_start::renamed_sources::first_names;
use std::cell::OnceCell;
use std::sync::Arc;

/// What a plan is for. This decides whether planning waits for the checkpoint store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// To restore state. An unavailable store is an error.
    Restore,
    /// As `Restore`, but for a start that computes changed results again, and so can afford other steps.
    Recompute,
    /// To be shown, or run by the caller. An object store is read only if the state depends on choices, and an unavailable one is a warning.
    Inspect,
    /// As `Inspect`, but the plan never runs. An object store is not read merely for join orders or for rules that leave the states as they are.
    Check,
    /// For a supervisor, which needs only settings and tables. The store is read only if the definition is refused without it.
    Supervise,
    /// To stop the pipeline or remove its state. As `Restore`, but if that fails, mirrors are planned without their tables.
    Manage,
}

impl Purpose {
    /// The purpose of a start with or without `--recompute`.
    pub(crate) fn of_start(recompute: bool) -> Self {
        if recompute { Purpose::Recompute } else { Purpose::Restore }
    }
}

/// The pipeline that `text` describes. If it has checkpoints, it is planned so that they fit.
///
/// `overrides` are settings that win over SET, as `--set key=value` gives them.
///
/// # Errors
/// [`ErrorKind::Invalid`] for all independent problems, each with its place and advice; and any error that a connector returns.
pub fn plan(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Plan> {
    plan_for(&Planner::of_sql(text, overrides, connectors)?, &StartFrom::Latest, Purpose::Inspect)
}

/// The pipeline that `text`, a YAML document, describes. If it has checkpoints, it is planned so that they fit.
///
/// `overrides` are settings that win over the file's, as `--set key=value` gives them.
///
/// # Errors
/// [`ErrorKind::Invalid`] for every problem, with its place and advice; and any error of a connector.
pub fn plan_graph(text: Text, overrides: &[(String, String)], connectors: &dyn Connectors) -> Result<Plan, Vec<Error>> {
    let settings = graph::settings_of(text, overrides, connectors).map_err(|error| vec![error])?;
    let first_errors = OnceCell::new();
    let planner = Planner::new(settings, connectors, |choices, connectors| {
        graph::plan_with(text, overrides, choices, connectors)
            .inspect_err(|errors| _ = first_errors.set(errors.clone()))
            .map_err(all)
    });
    plan_for(&planner, &StartFrom::Latest, Purpose::Inspect)
        .map_err(|error| first_errors.get().cloned().unwrap_or_else(|| vec![error]))
}

/// The plan that resumes the checkpoint `from`.
pub(crate) fn plan_for(planner: &Planner, from: &StartFrom, purpose: Purpose) -> Result<Plan> {
    let plan = plan_for_checkpoint(planner, from, purpose)?;
    match purpose {
        Purpose::Restore | Purpose::Recompute => without_refused_copies(planner, plan),
        // The plan has a warning already if the store cannot be read.
        Purpose::Inspect if !plan.mirrors.is_empty() && !plan.choices.is_guess => {
            Ok(without_refused_copies(planner, plan.clone()).unwrap_or(plan))
        }
        _ => Ok(plan),
    }
}

/// `plan` without the mirrored tables whose copies an earlier start has found refused by their targets.
fn without_refused_copies(planner: &Planner, plan: Plan) -> Result<Plan> {
    let location = planner.settings.checkpoint_store.as_ref().filter(|_| !plan.mirrors.is_empty());
    let refused_copies = match location.map(|location| Store::existing(location, &planner.settings.name)) {
        Some(Ok(store)) => read_refusals(&store)?,
        Some(Err(error)) if error.kind() == ErrorKind::Unavailable => return Err(error),
        _ => return Ok(plan),
    };
    if refused_copies.is_empty() || !plan.copies.iter().any(|copy| refused_copies.contains_key(&digest_of(copy))) {
        return Ok(plan);
    }
    planner.plan(&Choices { refused_copies, ..plan.choices }).map(legacy::with_warning)
}

fn plan_for_checkpoint(planner: &Planner, from: &StartFrom, purpose: Purpose) -> Result<Plan> {
    if purpose == Purpose::Manage {
        let reduced = Choices { omits_mirrored_tables: true, ..Choices::default() };
        return plan_for(planner, from, Purpose::Restore).or_else(|error| planner.plan(&reduced).map_err(|_| error));
    }
    let fresh = || planner.plan(&Choices::default());
    let reprocesses = matches!(from, StartFrom::Input(_));
    // The copies of topics keep their columns when the topics are read again.
    let Some(location) =
        planner.settings.checkpoint_store.as_ref().filter(|_| !reprocesses || planner.has_inferred_tables())
    else {
        return fresh();
    };
    let is_remote = location.contains("://") && !location.starts_with("file://");
    let inspects = matches!(purpose, Purpose::Inspect | Purpose::Check);
    let needs_store = |plan: &Plan| {
        let may_run = purpose == Purpose::Inspect;
        (may_run && plan.choices.depend_on_data()) || legacy::state_depends_on_choices(planner, plan, may_run)
    };
    if purpose == Purpose::Supervise || (inspects && is_remote) {
        match fresh() {
            Ok(plan) if purpose == Purpose::Supervise || !needs_store(&plan) => {
                return Ok(plan);
            }
            // The stored choices may set a view over a mirrored table aside.
            Err(error) if error.is_external() && purpose == Purpose::Supervise => {}
            Err(error) if !planner.has_inferred_tables() && !legacy::may_accept(planner, &error) => return Err(error),
            _ => {}
        }
    }
    // A pipeline whose store does not exist yet may begin with the savepoint of another.
    let name = &planner.settings.name;
    let store = match Store::existing(location, name) {
        Err(error) if error.kind() != ErrorKind::Unavailable => Ok(Store::in_memory(name)),
        store => store,
    };
    let checkpoint = store.and_then(|store| {
        let checkpoint = if reprocesses { None } else { checkpoint_to_restore(&store, from)? };
        planner.learn(&store, checkpoint.as_ref())?;
        let Some(checkpoint) = checkpoint else { return Ok(None) };
        let version = (planner.version)().filter(|_| *from == StartFrom::Latest);
        let is_unedited = version.map_or(Ok(false), |version| version.has_worked(&store))?;
        Ok(Some((checkpoint, is_unedited)))
    });
    let error = match checkpoint {
        Ok(Some((checkpoint, is_unedited))) => {
            let mut plan = resume(planner, &checkpoint, is_unedited)?;
            if purpose == Purpose::Recompute {
                plan = replan_for_recomputing(planner, plan)?;
            }
            plan.choices.is_unedited = is_unedited;
            return Ok(plan);
        }
        Ok(None) => return fresh(),
        Err(error) => error.within(format!("checkpoint store {}/{name}", location.trim_end_matches('/'))),
    };
    if !inspects && error.kind() == ErrorKind::Unavailable {
        return Err(error);
    }
    // Other errors are reported, with their advice, by the command that uses the store.
    let mut plan = fresh()?;
    plan.choices.is_guess = true;
    if inspects {
        plan.warnings.push(format!("the pipeline is planned as if it had no state: {error}"));
    }
    Ok(plan)
}

fn resume(planner: &Planner, checkpoint: &Manifest, is_unedited: bool) -> Result<Plan> {
    let stored = legacy::stored_choices(checkpoint);
    let plan = match &stored.map(|stored| with_fallbacks(planner, checkpoint, &stored)).transpose()? {
        Some(choices) => match planner.plan(choices) {
            Ok(plan) if checkpoint.is_of_plan(&plan) => plan,
            // A mirror's plan also changes with its tables.
            Ok(plan)
                if is_unedited
                    && legacy::is_of_earlier_release(checkpoint)
                    && plan.mirrors.is_empty()
                    && let Ok(former) = planner.plan(&Choices { has_former_values: true, ..choices.clone() })
                    && checkpoint.has_structure_of(&former) =>
            {
                // If the semantics of 0.5.0 give another plan, that one describes the stored state, and the difference is handled like an edit.
                let original = (former.fingerprint() != plan.fingerprint()).then(|| Arc::new(former));
                let earlier_fingerprint = Some(checkpoint.fingerprint.clone());
                return Ok(legacy::with_warning(Plan { original, earlier_fingerprint, ..plan }));
            }
            Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
            mut edited => {
                let first_names =
                    edited.as_ref().map_or(choices.first_names.clone(), |plan| first_names(checkpoint, plan));
                edited.iter_mut().for_each(|plan| plan.apply_first_names(&first_names));
                let choices = &Choices { first_names, ..choices.clone() };
                let edited = prefer_bounded(planner, checkpoint, choices, edited);
                legacy::follow_edits(planner, checkpoint, choices, edited)?
            }
        },
        None => legacy::search(planner, checkpoint)?,
    };
    legacy::without_needless_rules(planner, checkpoint, plan).map(legacy::with_warning)
}

/// Gives the current rules to the queries of `plan` that have [`Rules::OF_0_3`] or the values of 0.5.0, and orders joins of keyed
/// tables anew. Other joins keep their orders, because their input may be gone, and the start would then be refused for a query that
/// nobody has edited.
fn replan_for_recomputing(planner: &Planner, plan: Plan) -> Result<Plan> {
    let has_rows_in_state =
        |table: &str| plan.sources().any(|(_, step)| step.table == table && step.source.gives().newest(&step.key));
    let mut choices =
        if plan.choices.oldest() == Rules::OF_0_3 { plan.choices.with_current_rules() } else { plan.choices.clone() };
    choices
        .fallbacks
        .iter_mut()
        .for_each(|all| all.retain(|it| !matches!(it, Fallback::TiesByValue(_) | Fallback::FormerValues)));
    choices
        .join_orders
        .retain(|order| !order.inputs.iter().flat_map(|tables| tables.split(' ')).all(has_rows_in_state));
    if choices == plan.choices {
        return Ok(plan);
    }
    planner.plan(&choices).map(legacy::with_warning)
}

/// Plans the tables that have become bounded as such, unless the state fits `planned` better, in which they are still unbounded.
fn prefer_bounded(planner: &Planner, checkpoint: &Manifest, choices: &Choices, planned: Result<Plan>) -> Result<Plan> {
    let has_such_tables = |plan: &Plan| {
        plan.sources()
            .any(|(_, step)| step.source.bounded() && choices.unbounded.contains(table_of_source(&step.table)))
    };
    if !planned.as_ref().map_or(!choices.unbounded.is_empty(), has_such_tables) {
        return planned;
    }
    let misfit = |plan: &Plan| Fit::new(plan, checkpoint).misfit;
    match (planned, planner.plan(&Choices { unbounded: Default::default(), ..choices.clone() })) {
        (Ok(plan), Ok(bounded)) if misfit(&plan) < misfit(&bounded) => Ok(plan),
        (Ok(plan), Err(error)) if error.kind() != ErrorKind::Unavailable => Ok(plan),
        (_, bounded) => bounded,
    }
}
