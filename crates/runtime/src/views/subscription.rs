//! A subscription: the changes of a view, epoch by epoch. It begins with the rows that the view has at that time.
//!
//! The SELECT of a subscription, which chooses columns, expressions and a WHERE, is applied to each batch of changes. An epoch
//! whose changes cancel out gives no changes, but still its progress.

use super::Views;
use super::query::{QueryConnectors, wait};
use crate::materialized::chunks::size_of_rows;
use crate::materialized::scan::Scan;
use crate::materialized::view_store::{Lagged, Recent, ViewChanges, ViewStore};
use crate::process::control::RunControl;
use arrow::datatypes::{Schema, SchemaRef};
use highwater_core::batch::changes::{added, consolidated, with_unit_weights};
use highwater_core::batch::{Batch, batch_of, from_arrow, with_weight};
use highwater_core::error::{Error, Result};
use highwater_core::time::{Epoch, Watermark};
use highwater_operator::transform::Transforms;
use highwater_plan::expr::Expr;
use highwater_plan::operator::{Operator, Output};
use highwater_plan::views::ViewQuery;
use highwater_plan::{Action, Plan, Stage, StepId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the end of the run is checked for.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The rows that a subscription begins with are read in portions of this size.
const PORTION_BYTES: usize = 1 << 20;

/// An event of a subscription.
#[derive(Debug, Clone)]
pub enum Event {
    /// The rows that an epoch has added or retracted, in one event. The first such event has the rows that the view had at the
    /// beginning, unless the subscription gives those [in batches](Subscription::in_batches).
    Changes {
        /// The epoch.
        epoch: Epoch,
        /// The rows, with [`WEIGHT`](highwater_core::batch::WEIGHT) as the last column: 1 for an insertion, -1 for a retraction.
        /// Retractions are in no particular place among the others.
        rows: Batch,
    },
    /// All changes up to the end of this epoch have been given.
    Progress {
        /// The epoch.
        epoch: Epoch,
        /// The view's watermark at the end of the epoch.
        watermark: Watermark,
    },
}

/// Created by [`Views::subscribe`]. As an iterator it waits for the next event. It ends after the last event of the pipeline.
pub struct Subscription {
    view_store: Arc<ViewStore>,
    control: Arc<RunControl>,
    view: usize,
    projection: Projection,
    /// The last epoch whose changes have been given, or are in `ready`.
    since: Epoch,
    /// The rows that it begins with, until all of them have been given.
    initial: Option<InitialRows>,
    is_in_batches: bool,
    ready: VecDeque<Event>,
    ended: bool,
}

/// The rows that a view had when it was subscribed to.
struct InitialRows {
    scan: Scan,
    /// The view's columns and the weight.
    schema: SchemaRef,
    watermark: Watermark,
    /// The results of the portions that have been read, but not given.
    portions: Vec<Batch>,
    is_read: bool,
}

impl InitialRows {
    fn read_portion(&mut self, projection: &mut Projection) -> Result<()> {
        let mut portion = Vec::new();
        let mut size = 0;
        while size < PORTION_BYTES {
            let Some(rows) = self.scan.next().transpose()? else {
                self.is_read = true;
                break;
            };
            size += size_of_rows(&rows);
            portion.push(added(&rows, &self.schema)?);
        }
        self.portions.push(projection.apply(&portion)?);
        Ok(())
    }
}

pub(super) fn subscribe(views: &Views, what: &str) -> Result<Subscription> {
    let (view, projection) = Projection::of(views, what)?;
    let snapshot = wait(views, |timeout| views.view_store.subscribe(view, timeout))?;
    // `subscribe` has counted this subscription; its drop must undo that, so it is created before anything can fail
    let mut subscription = Subscription {
        view_store: Arc::clone(&views.view_store),
        control: Arc::clone(&views.control),
        view,
        projection,
        since: snapshot.epoch,
        initial: None,
        is_in_batches: false,
        ready: VecDeque::new(),
        ended: false,
    };
    let (rows, watermark) = &snapshot.views[view];
    let schema = with_weight(&views.list()[view].schema);
    let scan = rows.scan(&Vec::from_iter(0..schema.fields().len() - 1), None);
    let mut initial = InitialRows { scan, schema, watermark: *watermark, portions: Vec::new(), is_read: false };
    // an expression that fails for the first rows refuses the subscription
    initial.read_portion(&mut subscription.projection)?;
    subscription.initial = Some(initial);
    Ok(subscription)
}

impl Subscription {
    /// Gives the rows that the subscription begins with in several [`Event::Changes`], so that they need not fit into memory together.
    /// They are complete at the first [`Event::Progress`].
    pub fn in_batches(mut self) -> Self {
        self.is_in_batches = true;
        self
    }

    /// The columns of the rows, weight included.
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.projection.output)
    }

    /// True if no more events will come.
    pub fn ended(&self) -> bool {
        self.ended && self.ready.is_empty()
    }

    /// The next event. Waits for it at most for `timeout`.
    ///
    /// # Errors
    /// The pipeline's own error if that has failed. [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) if the
    /// subscription is so far behind that changes it needs were dropped. The subscription has ended then.
    pub fn poll(&mut self, timeout: Duration) -> Result<Option<Event>> {
        if let Some(initial) = self.initial.take() {
            self.give_initial_rows(initial).inspect_err(|_| self.ended = true)?;
        } else if self.ready.is_empty() && !self.ended {
            let received = self.view_store.changes_after(self.view, self.since, timeout);
            self.receive(received).inspect_err(|_| self.ended = true)?;
        }
        Ok(self.ready.pop_front())
    }

    fn give_initial_rows(&mut self, mut initial: InitialRows) -> Result<()> {
        while !initial.is_read && (initial.portions.is_empty() || !self.is_in_batches) {
            initial.read_portion(&mut self.projection)?;
        }
        let rows = with_unit_weights(sum_of(std::mem::take(&mut initial.portions))?)?;
        if rows.num_rows() > 0 {
            self.ready.push_back(Event::Changes { epoch: self.since, rows });
        }
        if initial.is_read {
            self.ready.push_back(Event::Progress { epoch: self.since, watermark: initial.watermark });
        } else {
            self.initial = Some(initial);
        }
        Ok(())
    }

    fn receive(&mut self, received: Result<Option<ViewChanges>, Lagged>) -> Result<()> {
        if let Some(error) = self.control.error() {
            return Err(error);
        }
        let ViewChanges { recent, epoch, mark, ended: over } = match received {
            Ok(Some(update)) => update,
            Ok(None) => return Ok(()),
            Err(Lagged(since)) => {
                return Err(Error::unavailable(format!(
                    "the subscription is too slow: it has received everything up to epoch {since}, but some later changes are no longer kept"
                ))
                .help("subscribe again: a new subscription begins with the view's current rows"));
            }
        };
        for Recent { epoch, mark, changes } in recent {
            // the SELECT must not see a row that a later batch of the epoch retracts
            self.push(epoch, mark, &[sum_of(changes)?])?;
        }
        if epoch > self.since {
            self.ready.push_back(Event::Progress { epoch, watermark: mark });
            self.since = epoch;
        }
        self.ended = over;
        Ok(())
    }

    fn push(&mut self, epoch: Epoch, watermark: Watermark, changes: &[Batch]) -> Result<()> {
        let rows = self.projection.apply(changes)?;
        if rows.num_rows() > 0 {
            self.ready.push_back(Event::Changes { epoch, rows });
        }
        self.ready.push_back(Event::Progress { epoch, watermark });
        self.since = epoch;
        Ok(())
    }
}

/// Sums up `batches` of changes, which are consolidated each. There must be at least one.
fn sum_of(batches: Vec<Batch>) -> Result<Batch> {
    match batches.as_slice() {
        [only] => Ok(only.clone()),
        several => consolidated(several, several[0].schema_ref()),
    }
}

impl Iterator for Subscription {
    type Item = Result<Event>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.ended() {
            match self.poll(CHECK_INTERVAL) {
                Ok(None) => {}
                Ok(Some(event)) => return Some(Ok(event)),
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.view_store.unsubscribe(self.view);
    }
}

/// Turns changes of a view into the rows that the subscription asks for.
struct Projection {
    /// The columns of the view that are read, and the weight.
    input_columns: Vec<usize>,
    /// The expressions of the query's first step.
    read: Vec<Expr>,
    read_schema: SchemaRef,
    stages: Option<Transforms>,
    /// The columns of the result, and the weight.
    output: SchemaRef,
}

impl Projection {
    /// Parses `what`, the name of a view or a SELECT. Returns the index of the view.
    fn of(views: &Views, what: &str) -> Result<(usize, Projection)> {
        let whole_view = views.planner()?.whole_view(what);
        let text = match &whole_view {
            Some((name, query)) => {
                views.index_of(name)?;
                query
            }
            None => what,
        };
        let list = views.list();
        let given = QueryConnectors::new(views, &list)?;
        let planned = given.plan(text)?;
        if !planned.order.is_empty() || planned.skip > 0 || planned.limit.is_some() {
            return Err(Error::invalid("changes come as they happen: a subscription has no ORDER BY and no LIMIT")
                .help("leave it out, or subscribe to a materialized view that is SELECT … ORDER BY … LIMIT n"));
        }
        let read = given.read.borrow();
        let (Some(view), 1, Some(projection)) =
            (read.first(), read.len(), projection(&planned, &list[*read.first().unwrap_or(&0)].schema)?)
        else {
            return Err(Error::invalid(
                "a subscription sees the rows of one view: SELECT columns FROM view WHERE condition",
            )
            .help("make the query a materialized view of the pipeline, and subscribe to that"));
        };
        Ok((*view, projection))
    }

    /// Applies the query to `changes` of the view.
    fn apply(&mut self, changes: &[Batch]) -> Result<Batch> {
        let mut out = Output::default();
        for changes in changes {
            let rows = changes.project(&self.input_columns).map_err(from_arrow)?;
            let mut columns = self.read.iter().map(|value| value.evaluate(&rows)).collect::<Result<Vec<_>>>()?;
            columns.extend(rows.columns().last().cloned());
            let rows = batch_of(Arc::clone(&self.read_schema), columns, rows.num_rows())?;
            match &mut self.stages {
                Some(stages) => stages.on_batch(rows, &mut out)?,
                None => out.push(rows),
            }
        }
        let seen: Vec<Batch> = out
            .drain()
            .map(|rows| batch_of(Arc::clone(&self.output), rows.columns().to_vec(), rows.num_rows()))
            .collect::<Result<_>>()?;
        with_unit_weights(consolidated(&seen, &self.output)?)
    }
}

/// Compiles `planned` for changes of a view with the columns of `schema`. `None` if it needs more than one row at a time.
fn projection(planned: &ViewQuery, schema: &Schema) -> Result<Option<Projection>> {
    let Some((source, stages)) = chain(&planned.plan) else { return Ok(None) };
    let Action::Source(read) = &planned.plan.steps[source].action else { return Ok(None) };
    let mut input_columns = Vec::new();
    for field in read.source.schema().fields() {
        input_columns.push(schema.index_of(field.name()).map_err(from_arrow)?);
    }
    input_columns.push(schema.fields().len());
    let read_schema = with_weight(&planned.plan.steps[source].schema);
    let last = stages.last().map_or(&planned.plan.steps[source].schema, |stage| &stage.schema);
    let named = last.fields().iter().zip(&planned.columns);
    let named: Vec<_> = named.map(|(field, name)| Arc::new(field.as_ref().clone().with_name(name))).collect();
    let output = with_weight(&Schema::new(named));
    let stages = (!stages.is_empty()).then(|| Transforms::new(&stages, true));
    Ok(Some(Projection { input_columns, read: read.columns.clone(), read_schema, stages, output }))
}

/// The source of a plan and all stages between it and the sink; `None` if there are other steps between them.
fn chain(plan: &Plan) -> Option<(StepId, Vec<Stage>)> {
    let (sink, _) = plan.sinks().next()?;
    let mut stages: Vec<Stage> = Vec::new();
    let mut id = plan.steps[sink].inputs.first()?.from;
    loop {
        match (&plan.steps[id].action, plan.steps[id].inputs.as_slice()) {
            (Action::Source(_), _) => return Some((id, stages)),
            (Action::Transform(transform), [input]) => {
                stages.splice(0..0, transform.iter().cloned());
                id = input.from;
            }
            _ => return None,
        }
    }
}
