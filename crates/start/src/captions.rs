//! Names steps in messages by the views and tables of the definition.

use highwater_plan::copies::source_of;
use highwater_plan::{Action, Caption, Plan, StepId};

/// The largest number of views and tables by which a step is named.
const OUTPUTS_MAX: usize = 3;

/// Describes step `id` in the words of the definition, such as `GROUP BY shop for view "totals"`.
pub fn describe_step(plan: &Plan, id: StepId) -> String {
    describe_steps(plan).swap_remove(id)
}

/// Describes each step of `plan`.
pub fn describe_steps(plan: &Plan) -> Vec<String> {
    let outputs = plan.outputs_by_step();
    let describe = |(id, caption): (StepId, Caption)| {
        if let Some(source) = source_of(plan, id) {
            return describe_table(&source.table);
        }
        let step = &plan.steps[id];
        let readers = describe_outputs(&outputs[id]);
        match &step.action {
            Action::Source(source) => describe_table(&source.table),
            Action::Sink(_) | Action::View(_) => describe_output(&step.name),
            Action::Custom(_) => format!("operator \"{}\" for {readers}", step.name),
            // the clause would list the calls that the planner has added
            Action::Aggregate(_) if caption.clause.starts_with("SELECT") => format!("the aggregation for {readers}"),
            // steps that no query spells out have captions in lower case
            _ if caption.clause.starts_with(char::is_lowercase) && !caption.clause.contains('(') => {
                format!("the query of {readers}")
            }
            _ => format!("{} for {readers}", caption.clause),
        }
    };
    plan.captions().into_iter().enumerate().map(describe).collect()
}

/// The name of `table` in messages.
pub fn describe_table(table: &str) -> String {
    format!("table \"{table}\"")
}

/// Describes the sink or view whose step is called `step`. Checkpoints list outputs by these names.
pub fn describe_output(step: &str) -> String {
    match step.split_once(' ') {
        Some(("view", view)) => format!("view \"{view}\""),
        Some(("sink", table)) => describe_table(table),
        _ => format!("step \"{step}\""),
    }
}

/// Describes the sinks and views with these step names.
pub fn describe_outputs<'a>(steps: impl IntoIterator<Item = &'a String>) -> String {
    let mut names: Vec<String> = steps.into_iter().map(|step| describe_output(step)).collect();
    if names.len() > OUTPUTS_MAX {
        let others = names.split_off(OUTPUTS_MAX - 1);
        names.push(format!("{} others", others.len()));
    }
    names.join(" and ")
}
