//! Tells `check` what the first start of this release would do to the results that another one has left.

use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::Result;
use highwater_core::time::SystemClock;
use highwater_plan::Plan;
use highwater_start::captions::describe_step;
use highwater_start::{Purpose, Start, StartFrom, StartOptions, Stored, prepare};
use std::sync::Arc;

/// A warning for each step of `plan` whose results the upgrade changes.
///
/// # Errors
/// The refusal that would keep the pipeline stopped.
pub(super) fn preview(plan: &Plan) -> Result<Vec<String>> {
    let start = match first_start(plan) {
        Ok(Some(start)) => start,
        Ok(None) => return Ok(Vec::new()),
        Err(error) => return Ok(vec![format!("the effect of the upgrade is not checked: {error}")]),
    };
    if let Some(refusal) = start.refusal {
        return Err(refusal.within("the pipeline would stay stopped after the upgrade"));
    }
    let decision = &start.decision;
    let pasts = decision.pasts.iter().map(|(id, past)| (*id, past.to_string()));
    let caveats = decision.caveats.iter().filter(|(id, _)| decision.edited.contains(id));
    let effects = pasts.chain(caveats.map(|(id, caveat)| (*id, caveat.to_string())));
    Ok(effects.map(|(id, effect)| format!("after the upgrade, {} {effect}", describe_step(plan, id))).collect())
}

/// None unless another release has run the very same definition, and left something to do.
fn first_start(plan: &Plan) -> Result<Option<Start>> {
    let Some(location) = plan.settings.checkpoint_store.as_ref().filter(|_| plan.choices.is_unedited) else {
        return Ok(None);
    };
    let store = Store::existing(location, &plan.settings.name)?;
    let log = Log::read(&store)?;
    let stored = Stored::read(&store, &log, &StartFrom::Latest)?;
    if !stored.is_of_other_release || log.latest_checkpoint().is_some_and(|latest| latest.ended) {
        return Ok(None);
    }
    let context = Context { embedded_broker: None, clock: Arc::new(SystemClock::default()), workers: 1 };
    prepare(plan, stored, &StartOptions::default(), Purpose::Diff, &context).map(Some)
}
