//! Decides what becomes of the statements that a migration has broken, such as a view of a dropped column.
//!
//! If the same text has been planned and checkpointed before, its errors come from the database. A view is then set aside, so that the mirror
//! continues, and so are all INSERTs into a keyed table. Any other sink would miss changes for good, so the pipeline retries until the
//! table or the definition is fixed.

use super::mirrors::{Expanded, Mode, digest_of_text};
use super::{Session, query_of};
use crate::planner::Query;
use crate::text::Kind;
use crate::text::dialect::normal;
use crate::text::place::Text;
use crate::text::reads::relations_in;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_plan::{Choices, Connectors, Plan};
use std::collections::BTreeMap;

pub(crate) struct Dependents {
    mode: Mode,
    /// A digest of the text, if its mirrors follow migrations.
    definition: Option<String>,
    has_worked: bool,
    /// The error of the last view that was set aside.
    cause: Option<Error>,
    /// The views that read mirrored tables and the sinks that could be idle, each with the index of its mirror.
    views: BTreeMap<String, usize>,
    sinks: BTreeMap<String, usize>,
}

/// What is set aside if a statement has an error.
pub(crate) enum Dependent {
    View(String),
    Sink(String),
    /// Nothing, so that the plan fails.
    None,
}

impl Dependents {
    pub fn new(text: Text, mode: Mode, expanded: &Expanded, choices: &Choices) -> Self {
        let definition = (!expanded.mirrors.is_empty()).then(|| digest_of_text(text));
        let has_worked = definition.is_some() && definition == choices.mirror_definition;
        Dependents { mode, definition, has_worked, cause: None, views: BTreeMap::new(), sinks: BTreeMap::new() }
    }

    /// True if the errors of queries come from migrations.
    pub fn has_worked(&self) -> bool {
        self.has_worked
    }

    /// Notes the next `statement`, and returns what depends on it.
    pub fn note(&mut self, statement: &Kind, session: &Session) -> Dependent {
        let Some(query) = query_of(statement).filter(|_| self.has_worked) else { return Dependent::None };
        let mirror_of = |name: &String| {
            let own = session.mirrors.mirrors.iter().position(|mirror| mirror.declares(name));
            own.or(self.views.get(name).copied())
        };
        let mirror = relations_in(query).iter().find_map(mirror_of);
        match statement {
            Kind::CreateView(view) => {
                self.views.extend(mirror.map(|mirror| (normal(&view.name), mirror)));
                Dependent::View(normal(&view.name))
            }
            Kind::Insert(insert) => match insert.table.as_ref().map(normal).zip(mirror) {
                Some((sink, mirror))
                    if !session.mirrors.mirrors[mirror].declares(&sink) && session.can_be_idle(&sink, mirror) =>
                {
                    self.sinks.insert(sink.clone(), mirror);
                    Dependent::Sink(sink)
                }
                _ => Dependent::None,
            },
            _ => Dependent::None,
        }
    }

    /// Handles the `error` of a statement. Returns it if it fails the plan.
    pub fn on_error(&mut self, dependent: &Dependent, error: Error, expanded: &mut Expanded) -> Option<Error> {
        match dependent {
            _ if self.mode == Mode::WithoutTables => None,
            Dependent::View(view) => {
                expanded.set_aside(view, &error);
                self.cause = Some(error);
                None
            }
            Dependent::Sink(sink) if error.kind() != ErrorKind::Unavailable => {
                if expanded.idle_sinks.insert(sink.clone()) {
                    expanded.set_aside(sink, &error);
                }
                None
            }
            _ if self.definition.is_some() => Some(error.external()),
            _ => Some(error),
        }
    }

    /// As [`Dependents::on_error`], for a statement that is skipped because of an error in its input.
    pub fn on_broken_input(&mut self, dependent: &Dependent, expanded: &mut Expanded) -> Option<Error> {
        self.on_error(dependent, self.cause.clone()?, expanded)
    }

    /// Plans the steps of `queries`, without those that are set aside. Some errors of a query show only now.
    pub fn plan_steps(
        &mut self,
        mut queries: Vec<Query>,
        session: &mut Session,
        connectors: &dyn Connectors,
    ) -> Result<Plan> {
        for sink in session.mirrors.idle_sinks.clone() {
            self.make_idle(&sink, &mut queries, session, connectors)?;
        }
        let error = match session.steps(&queries, connectors) {
            Err(error) if error.kind() == ErrorKind::Invalid => error,
            planned => return planned,
        };

        let idle_before = session.mirrors.idle_sinks.len();
        let running = self.sinks.keys().filter(|sink| !session.mirrors.idle_sinks.contains(*sink));
        for sink in Vec::from_iter(running.cloned()) {
            let own = Vec::from_iter(queries.iter().filter(|query| query.table.name == sink).cloned());
            if !own.is_empty()
                && let Err(error) = session.steps(&own, connectors)
                && self.on_error(&Dependent::Sink(sink.clone()), error, &mut session.mirrors).is_none()
            {
                self.make_idle(&sink, &mut queries, session, connectors)?;
            }
        }
        if session.mirrors.idle_sinks.len() == idle_before {
            return Err(error);
        }
        session.steps(&queries, connectors).map_err(|_| error)
    }

    /// Replaces all `queries` of `sink`. If some went on, the sink would lose the rows of the others.
    fn make_idle(
        &self,
        sink: &str,
        queries: &mut Vec<Query>,
        session: &mut Session,
        connectors: &dyn Connectors,
    ) -> Result<()> {
        queries.retain(|query| query.table.name != sink);
        session.catalog.set_rules(session.choices.of_query(sink));
        queries.push(session.idle_query(sink, self.sinks[sink], connectors)?);
        Ok(())
    }

    pub fn record_in(self, mut plan: Plan) -> Plan {
        plan.choices.mirror_definition = self.definition;
        plan
    }
}
