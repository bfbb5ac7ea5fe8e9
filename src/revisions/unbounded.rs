//! The plans that a definition had while some of its tables did not end, as with `scan.follow`.
//!
//! Where rows end, OVER and joins keep all of them; where they do not, other steps are chosen. Those also run over rows that end.

use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Sink, SinkInput, Source, Split, SplitStart, Table};
use highwater_core::error::Result;
use highwater_plan::{Action, Connectors, Plan};
use highwater_sql::table_of_source;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The plans that `replan` makes if tables of `newest` did not end: each one before a join or an OVER, all of them, or those with event time.
pub(super) fn unbounded_plans(
    newest: &Plan,
    connectors: &dyn Connectors,
    replan: &dyn Fn(&dyn Connectors) -> Option<Plan>,
) -> Vec<Plan> {
    let depends_on_end = |action: &Action| matches!(action, Action::Join(_) | Action::Reduce(_) | Action::OverTime(_));
    let steps = (0..newest.steps.len()).filter(|id| depends_on_end(&newest.steps[*id].action));
    let read: BTreeSet<_> = steps.flat_map(|id| newest.sources_of(id)).collect();
    let bounded = || newest.sources().filter(|(id, source)| read.contains(id) && source.source.bounded());
    let all: BTreeSet<&str> = bounded().map(|(_, source)| table_of_source(&source.table)).collect();
    let timed = bounded().filter(|(_, source)| source.time.is_some()).map(|(_, source)| table_of_source(&source.table));
    let mut choices: BTreeSet<BTreeSet<&str>> = all.iter().map(|table| BTreeSet::from([*table])).collect();
    choices.extend([all, timed.collect()]);
    let plan_for = |tables: BTreeSet<&str>| {
        let unbounded = Unbounded { connectors, tables, sources: RefCell::default() };
        replan(&unbounded).map(|plan| unbounded.with_own_sources(plan))
    };
    choices.into_iter().filter(|tables| !tables.is_empty()).filter_map(plan_for).collect()
}

/// Connectors that tell the planner that `tables` do not end.
struct Unbounded<'a> {
    connectors: &'a dyn Connectors,
    tables: BTreeSet<&'a str>,
    sources: RefCell<Vec<Arc<UnboundedSource>>>,
}

impl Unbounded<'_> {
    /// `plan` with the sources as they are, so that a run ends with them.
    fn with_own_sources(&self, mut plan: Plan) -> Plan {
        for wrapper in self.sources.take() {
            for step in &mut plan.steps {
                if let Action::Source(step) = &mut step.action
                    && std::ptr::addr_eq(Arc::as_ptr(&step.source), Arc::as_ptr(&wrapper))
                {
                    step.source = Arc::clone(&wrapper.0);
                }
            }
        }
        plan
    }
}

impl Connectors for Unbounded<'_> {
    fn wrapped(&self) -> Option<&dyn Connectors> {
        Some(self.connectors)
    }

    fn source(&self, table: &Table, columns: &[usize]) -> Result<Arc<dyn Source>> {
        let source = self.connectors.source(table, columns)?;
        if !self.tables.contains(table.name.as_str()) {
            return Ok(source);
        }
        let wrapper = Arc::new(UnboundedSource(source));
        self.sources.borrow_mut().push(Arc::clone(&wrapper));
        Ok(wrapper)
    }

    fn sink(&self, table: &Table, input: &SinkInput) -> Result<Arc<dyn Sink>> {
        self.connectors.sink(table, input)
    }
}

struct UnboundedSource(Arc<dyn Source>);

impl Source for UnboundedSource {
    fn wrapped(&self) -> Option<&dyn Source> {
        Some(self.0.as_ref())
    }

    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn bounded(&self) -> bool {
        false
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.0.splits(context)
    }

    fn open(&self, splits: &[SplitStart], context: &Context) -> Result<Vec<Box<dyn Split>>> {
        self.0.open(splits, context)
    }
}
