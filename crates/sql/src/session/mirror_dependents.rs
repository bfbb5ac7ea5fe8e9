//! Decides what becomes of the statements that a migration has broken, such as a view of a dropped column.
//!
//! If the same text has been planned and checkpointed before, its errors come from the database. A view is then set aside, so that the mirror
//! continues. An INSERT is not, because its sink would miss changes: the pipeline retries until the table or the definition is fixed.

use super::mirrors::{Expanded, Mode};
use crate::text::Kind;
use crate::text::place::Text;
use highwater_core::error::Error;
use highwater_plan::{Choices, Plan};

pub(crate) struct Dependents {
    mode: Mode,
    /// A digest of the text, if its mirrors follow migrations.
    definition: Option<String>,
    has_worked: bool,
    /// The error of the last view that was set aside.
    cause: Option<Error>,
}

impl Dependents {
    pub fn new(text: Text, mode: Mode, expanded: &Expanded, choices: &Choices) -> Self {
        let digest = || blake3::hash(text.sql.as_bytes()).to_hex()[..16].to_owned();
        let definition = (!expanded.mirrors.is_empty()).then(digest);
        let has_worked = definition.is_some() && definition == choices.mirror_definition;
        Dependents { mode, definition, has_worked, cause: None }
    }

    /// Handles the `error` of a statement, which may declare a `view`. Returns it if it fails the plan.
    pub fn on_error(&mut self, view: Option<&str>, error: Error, expanded: &mut Expanded) -> Option<Error> {
        match view {
            _ if self.mode == Mode::WithoutTables => None,
            Some(view) if self.has_worked => {
                expanded.set_aside(view, &error);
                self.cause = Some(error);
                None
            }
            _ if self.definition.is_some() => Some(error.external()),
            _ => Some(error),
        }
    }

    /// As [`Dependents::on_error`], for a statement that is skipped because of an error in its input.
    pub fn on_broken_input(&mut self, statement: &Kind, expanded: &mut Expanded) -> Option<Error> {
        let view = statement.declared_name().filter(|_| matches!(statement, Kind::CreateView(_)));
        self.on_error(view.as_deref(), self.cause.clone()?, expanded)
    }

    pub fn record_in(self, mut plan: Plan) -> Plan {
        plan.choices.mirror_definition = self.definition;
        plan
    }
}
