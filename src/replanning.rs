//! A definition that can be planned with given [`Choices`], whatever its front end.

use arrow::datatypes::SchemaRef;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::schemas::read_known_tables;
use highwater_checkpoint::store::Store;
use highwater_checkpoint::worked::VersionDigest;
use highwater_connector::catalog::KnownTable;
use highwater_connector::{Context, Sink, SinkInput, Source, Split, SplitStart, Table};
use highwater_core::error::{Error, Result};
use highwater_plan::{Action, Choices, Connectors, Plan, Settings};
use highwater_sql::{self as sql, Text, graph};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

type FrontEnd<'a> = Box<dyn Fn(&Choices, &dyn Connectors) -> Result<Plan> + 'a>;

/// Plans one definition.
pub(crate) struct Planner<'a> {
    /// The settings of the definition, which are known without planning it.
    pub settings: Settings,
    /// The definition, if it is in SQL.
    pub sql: Option<Text<'a>>,
    /// Computes the digest of the definition's text, overrides and files. None unless it comes from a file.
    pub version: &'a dyn Fn() -> Option<VersionDigest>,
    connectors: &'a dyn Connectors,
    front_end: FrontEnd<'a>,
    /// See [`Choices::known_tables`] and [`Choices::released_tables`]. They hold for all choices that are tried.
    stored: RefCell<(BTreeMap<String, KnownTable>, BTreeSet<String>)>,
    /// The [original](Plan::original) of all further plans.
    pub original: RefCell<Option<Arc<Plan>>>,
}

impl<'a> Planner<'a> {
    pub fn new(
        settings: Settings,
        connectors: &'a dyn Connectors,
        front_end: impl Fn(&Choices, &dyn Connectors) -> Result<Plan> + 'a,
    ) -> Self {
        let front_end = Box::new(front_end);
        Planner {
            settings,
            sql: None,
            version: &|| None,
            connectors,
            front_end,
            stored: RefCell::default(),
            original: RefCell::default(),
        }
    }

    pub fn of_sql(text: Text<'a>, overrides: &'a [(String, String)], connectors: &'a dyn Connectors) -> Result<Self> {
        let settings = sql::settings_of(text, overrides, connectors)?;
        let planner = Planner::new(settings, connectors, move |choices, connectors| {
            sql::plan_with(text, overrides, choices, connectors)
        });
        Ok(Planner { sql: Some(text), ..planner })
    }

    pub fn of_graph(text: Text<'a>, overrides: &'a [(String, String)], connectors: &'a dyn Connectors) -> Result<Self> {
        let settings = graph::settings_of(text, overrides, connectors)?;
        Ok(Planner::new(settings, connectors, move |choices, connectors| {
            graph::plan_with(text, overrides, choices, connectors).map_err(all)
        }))
    }

    /// True if the definition has tables whose columns a checkpoint may have stored.
    pub fn has_inferred_tables(&self) -> bool {
        self.sql.is_some_and(|text| sql::has_inferred_tables(text, self.connectors))
    }

    /// Lets all further plans use what `store` knows of inferred tables, beside the `checkpoint` that is resumed.
    pub fn learn(&self, store: &Store, checkpoint: Option<&Manifest>) -> Result<()> {
        if !self.has_inferred_tables() {
            return Ok(());
        }
        let has_columns = |table: &str| {
            checkpoint
                .and_then(|manifest| manifest.choices.as_ref())
                .is_some_and(|choices| choices.columns.contains_key(table))
        };
        let read =
            checkpoint.iter().flat_map(|manifest| &manifest.sources).map(|source| sql::table_of_source(&source.table));
        let released = read.filter(|table| !has_columns(table)).map(str::to_owned).collect();
        self.stored.replace((read_known_tables(store)?, released));
        Ok(())
    }

    pub fn plan(&self, choices: &Choices) -> Result<Plan> {
        let (mut known_tables, released_tables) = self.stored.borrow().clone();
        known_tables.extend(choices.known_tables.clone());
        let choices = &Choices { known_tables, released_tables, ..choices.clone() };
        let unbounded =
            Unbounded { connectors: self.connectors, tables: &choices.unbounded, sources: RefCell::default() };
        let mut plan = unbounded.with_own_sources((self.front_end)(choices, &unbounded)?);
        plan.apply_first_names(&choices.first_names);
        Ok(Plan { original: self.original.borrow().clone(), ..plan })
    }
}

/// Joins all errors of a graph into one.
pub fn all(wrong: Vec<Error>) -> Error {
    Error::join(wrong).unwrap_or_else(|| Error::internal("a graph was refused without a reason"))
}

/// Connectors that tell the planner that `tables` are unbounded. Joins and OVER then get other steps, which also run over bounded input.
struct Unbounded<'a> {
    connectors: &'a dyn Connectors,
    tables: &'a BTreeSet<String>,
    sources: RefCell<Vec<Arc<UnboundedSource>>>,
}

impl Unbounded<'_> {
    /// `plan` with the sources as they are, so that a run ends with them.
    fn with_own_sources(&self, mut plan: Plan) -> Plan {
        for wrapper in self.sources.take() {
            for step in plan.steps.iter_mut() {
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
        if !self.tables.contains(&table.name) || !source.bounded() {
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

/// A source that claims to be unbounded.
pub(crate) struct UnboundedSource(pub Arc<dyn Source>);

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
