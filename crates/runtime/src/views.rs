//! Materialized views that can be queried while the pipeline runs. A query sees all views as of the end of the same epoch.
//!
//! ```text
//! rows of each view ─▶ serve, in process 0 ─ the shards of a complete epoch ─▶ publish ─▶ ViewStore ◀─ Views: query, subscribe
//! ```
//! One operator takes the rows of all views, so an epoch is complete for all of them at once, and the store always has
//! the state of a single epoch. That state is never modified: a newer epoch replaces it, and a query that has begun
//! continues with the old one. The pipeline waits for a query only during the moment in which that takes a reference to
//! the state.

mod export;
mod query;
mod subscription;

pub use crate::materialized::view_store::ViewInfo;
pub use export::{Export, ExportTarget, Readers};
pub use query::{Answer, QueryMemory, SizeCheck};
pub use subscription::{Event, Subscription};

use crate::materialized::view_store::ViewStore;
use crate::process::budget::Budget;
use crate::process::control::RunControl;
use arrow::datatypes::Schema;
use highwater_core::error::{Cause, Error, Result, nearest};
use highwater_core::time::Clock;
use highwater_plan::views::{QueryOptions, ViewPlanner};
use highwater_plan::{Connectors, NoConnectors};
use query::PlanCache;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The program's connectors, for the functions that queries may call.
type Known = Arc<dyn Connectors + Send + Sync>;

/// The materialized views of a pipeline, for queries. Clones share them. They outlive the run, and then show its last epoch.
#[derive(Clone)]
pub struct Views {
    view_store: Arc<ViewStore>,
    control: Arc<RunControl>,
    clock: Arc<dyn Clock>,
    planner: Option<&'static dyn ViewPlanner>,
    known: Known,
    options: QueryOptions,
    cache: Arc<PlanCache>,
    budget: Arc<Budget>,
}

impl Views {
    /// The views in `view_store`; `control` and `budget` are those of their run.
    pub(crate) fn new(
        view_store: Arc<ViewStore>,
        control: Arc<RunControl>,
        clock: Arc<dyn Clock>,
        planner: Option<&'static dyn ViewPlanner>,
        budget: Arc<Budget>,
    ) -> Self {
        Views {
            view_store,
            control,
            clock,
            planner,
            known: Arc::new(NoConnectors),
            options: QueryOptions::default(),
            cache: Arc::default(),
            budget,
        }
    }

    /// Lets queries also call the functions of `known`.
    pub fn knowing(self, known: Known) -> Self {
        Views { known, cache: Arc::default(), ..self }
    }

    /// Plans queries and subscriptions with `options`.
    pub fn with_options(self, options: QueryOptions) -> Self {
        Views { options, ..self }
    }

    /// All views, in the order of the definition.
    pub fn list(&self) -> Vec<ViewInfo> {
        self.view_store.list()
    }

    /// True if no more epochs will come, so that the views no longer change.
    pub fn ended(&self) -> bool {
        self.view_store.ended() || self.control.failed()
    }

    /// The error with which the pipeline has failed, if it has.
    pub fn failure(&self) -> Option<Error> {
        self.control.error()
    }

    /// Runs a SELECT over the views, all of them as of the last complete epoch.
    ///
    /// The SQL is that of pipelines, with the same meaning. But the rows are finite here, so ORDER BY and LIMIT may also be
    /// used alone. Waits until the first epoch of the run is complete.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](highwater_core::error::ErrorKind::Invalid) for a wrong query, with the place in its text; the pipeline's
    /// own error if that has failed; [`ErrorKind::Unavailable`](highwater_core::error::ErrorKind::Unavailable) on a process without
    /// worker 0, and for a query that exceeds its share of the memory.
    pub fn query(&self, sql: &str) -> Result<Answer> {
        self.query_until(sql, &AtomicBool::new(false))
    }

    /// As [`Views::query`], but gives up when `canceled` is set.
    pub fn query_until(&self, sql: &str, canceled: &AtomicBool) -> Result<Answer> {
        Ok(self.query_within(sql, canceled, |_, _| Ok(()))?.0)
    }

    /// As [`Views::query_until`], but also gives up when `check_size` fails. The result counts against the memory for queries for as
    /// long as the caller keeps its [`QueryMemory`].
    pub fn query_within(
        &self,
        sql: &str,
        canceled: &AtomicBool,
        check_size: SizeCheck,
    ) -> Result<(Answer, QueryMemory)> {
        self.expect_views()?;
        query::answer(self, sql, canceled, check_size)
    }

    /// The columns of a query's result, without running it.
    pub fn describe(&self, sql: &str) -> Result<Schema> {
        self.expect_views()?;
        query::prepare(self, sql)?.0.query.schema()
    }

    /// A field for each placeholder of a query, such as `$1`, whose type follows from its context.
    pub fn parameters(&self, sql: &str) -> Schema {
        query::parameters(self, sql).unwrap_or_else(|_| Schema::empty())
    }

    /// Subscribes to the changes of a view from now on, beginning with its current rows. `what` is the view's name, or a SELECT
    /// of its columns with a WHERE.
    ///
    /// # Errors
    /// As [`Views::query`].
    pub fn subscribe(&self, what: &str) -> Result<Subscription> {
        self.expect_views()?;
        subscription::subscribe(self, what)
    }

    /// Refuses a query to a pipeline without views, which would wait for their first epoch forever.
    fn expect_views(&self) -> Result<()> {
        match self.list().is_empty() {
            true => Err(Error::invalid("the pipeline has no materialized views")
                .with_cause(Cause::UnknownTable)
                .help("declare one: CREATE MATERIALIZED VIEW name AS SELECT …")),
            false => Ok(()),
        }
    }

    fn planner(&self) -> Result<&'static dyn ViewPlanner> {
        self.planner.ok_or_else(|| Error::internal("the plan has no planner for queries of its views"))
    }

    /// The index of view `name`.
    fn index_of(&self, name: &str) -> Result<usize> {
        let views = self.list();
        let names = || views.iter().map(|view| view.name.as_str());
        names().position(|known| known == name).ok_or_else(|| {
            let error = Error::invalid(format!("unknown view '{name}'"));
            match nearest(name, names()) {
                Some(near) => error.help(format!("did you mean '{near}'?")),
                None => error.help(format!("the views are {}", names().collect::<Vec<_>>().join(", "))),
            }
        })
    }
}
