//! Reaches the expressions of a step, to rewrite them.

use crate::expr::{AggregateCall, Expr};
use crate::{Action, Aggregation, Matching, Navigation, Reading, Reduction, Step, Transform};
use highwater_core::error::Result;
use std::sync::Arc;

impl Step {
    /// Makes each operation NULL where it fails, and each sum while it is out of range. Watermarks stay, and so do window functions, which
    /// are compiled whole.
    pub fn make_failures_null(&mut self) -> Result<()> {
        for expr in self.action.expressions_mut() {
            *expr = expr.with_null_for_failures()?;
        }
        self.action.make_overflows_null();
        if let Action::PreAggregate(spec) = &self.action {
            self.schema = spec.partial_schema()?;
        }
        Ok(())
    }
}

impl Action {
    fn make_overflows_null(&mut self) {
        match self {
            Action::PreAggregate(spec) | Action::Aggregate(spec) => *spec = Arc::new(spec.with_null_for_overflow(true)),
            Action::Reduce(spec) => {
                if let Reduction::Aggregate(spec) = &mut Arc::make_mut(spec).reduction {
                    *spec = Arc::new(spec.with_null_for_overflow(true));
                }
            }
            Action::Match(spec) => {
                for reading in navigations(Arc::make_mut(spec)).flat_map(|navigation| &mut navigation.reads) {
                    if let Reading::Aggregate { call, .. } = reading {
                        *call = call.with_null_for_overflow(true);
                    }
                }
            }
            _ => {}
        }
    }

    pub(crate) fn expressions_mut(&mut self) -> Vec<&mut Expr> {
        match self {
            Action::Source(source) => source.columns.iter_mut().collect(),
            Action::Transform(stages) => {
                stages.iter_mut().flat_map(|stage| of_transform(&mut stage.transform)).collect()
            }
            Action::PreAggregate(spec) | Action::Aggregate(spec) => of_aggregation(Arc::make_mut(spec)),
            Action::Reduce(spec) => match &mut Arc::make_mut(spec).reduction {
                Reduction::Aggregate(spec) => of_aggregation(Arc::make_mut(spec)),
                Reduction::First { .. } | Reduction::Over { .. } => Vec::new(),
            },
            Action::Join(join) => Arc::make_mut(join).condition.iter_mut().map(|on| &mut on.expr).collect(),
            Action::Lookup(lookup) => lookup.condition.iter_mut().map(|on| &mut on.expr).collect(),
            Action::Match(spec) => navigations(Arc::make_mut(spec)).flat_map(of_navigation).collect(),
            _ => Vec::new(),
        }
    }
}

fn of_transform(transform: &mut Transform) -> &mut [Expr] {
    match transform {
        Transform::Filter(keep) => std::slice::from_mut(keep),
        Transform::Project(columns) => columns,
        Transform::Unnest { .. } | Transform::AssignWindows { .. } => &mut [],
    }
}

fn of_aggregation(spec: &mut Aggregation) -> Vec<&mut Expr> {
    let arguments = Arc::make_mut(&mut spec.calls).iter_mut().flat_map(AggregateCall::expressions_mut);
    spec.keys.iter_mut().map(|(key, _)| key).chain(arguments).collect()
}

fn navigations(spec: &mut Matching) -> impl Iterator<Item = &mut Navigation> {
    spec.pattern.iter_mut().flat_map(|variable| &mut variable.condition).chain([&mut spec.measures])
}

fn of_navigation(navigation: &mut Navigation) -> Vec<&mut Expr> {
    let mut found: Vec<&mut Expr> = navigation.values.iter_mut().collect();
    for reading in &mut navigation.reads {
        match reading {
            Reading::Row { value, .. } => found.push(value),
            Reading::Aggregate { call, .. } => found.extend(call.expressions_mut()),
            Reading::Rowtime => {}
        }
    }
    found
}
