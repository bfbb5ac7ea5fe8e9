//! Compares the descriptor of a step with a stored one.
//!
//! A column takes the stored column with its lineage, wherever that is and whatever it is called. Only the columns that are left on both
//! sides are then paired more loosely, and count as *redefined*. So two columns that swap their names keep their values.

use super::operators::{Kind, Layout};
use super::{Derivation, StateColumn, StateDescriptor, is_widening};
use crate::{Action, JoinScope, Step};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The way in which a step can restore a stored state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fit {
    /// None if the state is restored as it is.
    pub migration: Option<Migration>,
    /// What has changed since the state was stored.
    pub differences: Differences,
}

/// The conversion of a stored state to the layout of the step that restores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// The stored version, key and columns.
    pub stored: StateDescriptor,
    /// For each column of the step, the stored column that has its values, perhaps in a narrower type. None: it begins empty.
    pub columns: Vec<Option<usize>>,
}

/// The differences between a step and the state that it restores. Columns and aggregates are given by their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Differences {
    /// True if the step gets or chooses other rows: a filter, a join, a table or the expression of a key has changed.
    pub rows: bool,
    /// The columns that keep their stored values, but are computed differently from now on.
    pub redefined: Vec<String>,
    /// The columns that the state lacks.
    pub added: Vec<String>,
    /// The stored columns that the step no longer has.
    pub removed: Vec<String>,
    /// The columns that have a longer type.
    pub widened: Vec<String>,
    /// True if the columns are in another order.
    pub is_reordered: bool,
}

impl Differences {
    /// True if the restored state holds rows or values that the step's query would not have given.
    pub fn is_other_query(&self) -> bool {
        self.rows || !self.redefined.is_empty()
    }

    /// True if no column is added or removed.
    pub fn has_same_columns(&self) -> bool {
        self.added.is_empty() && self.removed.is_empty()
    }
}

impl StateDescriptor {
    /// How `step`, which this describes, can restore the state `stored`. None if it cannot.
    pub fn fit(&self, step: &Step, stored: &StateDescriptor) -> Option<Fit> {
        self.fit_with(step, stored, false)
    }

    /// As [`StateDescriptor::fit`], for rows that only materialized views read. Unless they can be retracted, they may gain nullable columns.
    pub fn fit_view(&self, step: &Step, stored: &StateDescriptor) -> Option<Fit> {
        self.fit(step, stored).or_else(|| self.fit_with(step, stored, !self.retracts && !stored.retracts))
    }

    fn fit_with(&self, step: &Step, stored: &StateDescriptor, fills_with_null: bool) -> Option<Fit> {
        if self == stored {
            return Some(Fit::default());
        }
        let (new, old) = (&self.parameters, &stored.parameters);
        if self.kind != stored.kind || !(new.lineage == old.lineage || new.guards(old) || new.has_formula_of(old)) {
            return None;
        }
        let kind = self.kind().filter(|kind| kind.restores(self.version, stored.version))?;
        let mapping = |columns| Mapping { kind, step, planned: self, stored, columns, fills_with_null };
        let by_lineage = Some(mapping(self.map_by_lineage(stored))).filter(Mapping::is_possible);
        by_lineage
            .or_else(|| self.map_in_place(stored).map(mapping).filter(Mapping::is_possible))
            .map(Mapping::into_fit)
    }

    /// True if this state holds everything that `other` does.
    pub fn contains(&self, other: &StateDescriptor) -> bool {
        let has = |column: &StateColumn| {
            self.columns.iter().any(|own| own.input == column.input && own.lineage() == column.lineage())
        };
        !self.is_unknown()
            && (&self.kind, &self.rows, &self.parameters.lineage)
                == (&other.kind, &other.rows, &other.parameters.lineage)
            && other.columns.iter().all(has)
    }

    fn map_by_lineage(&self, stored: &StateDescriptor) -> Vec<Option<usize>> {
        let candidates = |input: usize| stored.columns.iter().enumerate().filter(move |(_, old)| old.input == input);
        let with_lineage = |(at, new): (usize, &StateColumn)| {
            // a state may have several copies of a column, such as one that is cast for the key
            let copies = candidates(new.input).filter(|(_, old)| old.lineage() == new.lineage());
            let best = copies.max_by_key(|(from, old)| {
                let has_same_role = self.key.contains(&at) == stored.key.contains(from);
                (is_widening(&old.data_type, &new.data_type), has_same_role, old.name == new.name, *from == at)
            });
            best.map(|(from, _)| from)
        };
        let mut columns: Vec<Option<usize>> = self.columns.iter().enumerate().map(with_lineage).collect();
        let looser: [fn(&StateColumn, &StateColumn) -> bool; 2] =
            [|new, old| new.derivation.guards(&old.derivation), StateColumn::is_written_like];
        for is_like in looser {
            for (at, new) in self.columns.iter().enumerate() {
                if columns[at].is_none() {
                    let found =
                        candidates(new.input).find(|(from, old)| is_like(new, old) && !columns.contains(&Some(*from)));
                    columns[at] = found.map(|(from, _)| from);
                }
            }
        }
        columns
    }

    /// Leaves each column where it is, if the step itself is written as before. Its input may have changed in any way.
    fn map_in_place(&self, stored: &StateDescriptor) -> Option<Vec<Option<usize>>> {
        let mut pairs = self.columns.iter().zip(&stored.columns);
        let is_unchanged = self.columns.len() == stored.columns.len()
            && pairs.all(|(new, old)| new.input == old.input && new.is_written_like(old));
        is_unchanged.then(|| (0..self.columns.len()).map(Some).collect())
    }
}

impl StateColumn {
    fn is_written_like(&self, stored: &StateColumn) -> bool {
        match self.derivation.formula {
            Some(_) => self.derivation.has_formula_of(&stored.derivation),
            None => self.name == stored.name,
        }
    }
}

impl Derivation {
    /// True if this differs from `stored` only in `TRY_CAST` and `NULLIF`, and the step has lost none of its own. A row that gives NULL
    /// now ended the run then, so the stored rows count the same.
    fn guards(&self, stored: &Derivation) -> bool {
        let [new, old] = [self, stored].map(|derivation| derivation.unguarded.as_ref().unwrap_or(&derivation.lineage));
        let formulas = self.formula.as_ref().zip(stored.formula.as_ref());
        new == old && formulas.is_none_or(|(new, old)| new.guards.is_superset(&old.guards))
    }

    fn has_formula_of(&self, stored: &Derivation) -> bool {
        let formulas = self.formula.as_ref().zip(stored.formula.as_ref());
        formulas.is_some_and(|(new, old)| new == old || new.is_guarded_form_of(old))
    }
}

/// A proposed assignment of stored columns to those of a step.
struct Mapping<'a> {
    kind: Kind,
    step: &'a Step,
    planned: &'a StateDescriptor,
    stored: &'a StateDescriptor,
    fills_with_null: bool,
    columns: Vec<Option<usize>>,
}

impl Mapping<'_> {
    fn is_possible(&self) -> bool {
        // a table's declaration may promise NOT NULL at any time
        let takes_values = |(new, old): (&StateColumn, &StateColumn)| {
            is_widening(&old.data_type, &new.data_type) && (new.nullable || !old.nullable || self.kind == Kind::Upsert)
        };
        let has_layout = match self.kind.layout() {
            Layout::Fixed => self.has_same_layout(),
            // the rows of a key are forgotten together
            Layout::Repartitioned if !self.step.forgets() => true,
            Layout::Mapped | Layout::Repartitioned => {
                BTreeSet::from_iter(self.key()) == self.stored.key.iter().copied().map(Some).collect()
                    && self.planned.key.len() == self.stored.key.len()
            }
        };
        has_layout && self.pairs().all(takes_values) && self.has_enough_columns()
    }

    fn has_enough_columns(&self) -> bool {
        let is_complete = self.columns.iter().all(Option::is_some);
        let lacks_only_nullable = || {
            let mut columns = self.planned.columns.iter().zip(&self.columns);
            self.pairs().next().is_some() && columns.all(|(column, from)| from.is_some() || column.nullable)
        };
        match self.kind {
            Kind::Upsert => true,
            Kind::CollectionInput if self.fills_with_null => lacks_only_nullable(),
            Kind::Aggregate | Kind::OpenWindows => {
                let calls = &self.columns[self.planned.key.len()..];
                let has_only_keys = calls.is_empty() && self.stored.columns.len() == self.stored.key.len();
                // an aggregate that began empty would get retractions of rows that it has never counted
                (has_only_keys || calls.iter().any(Option::is_some)) && (is_complete || !self.planned.retracts)
            }
            _ => is_complete || self.stores_only_keys() || (self.holds_waiting_rows() && lacks_only_nullable()),
        }
    }

    /// True if the rows only wait in the step until the watermark has passed them, and are never retracted.
    fn holds_waiting_rows(&self) -> bool {
        let waits = match &self.step.action {
            Action::OverTime(_) | Action::Rank(_) | Action::AssignSessions(_) => true,
            Action::Earliest(spec) => spec.time.is_some(),
            Action::Join(join) => matches!(join.scope, JoinScope::InWindows(_) | JoinScope::Interval(_)),
            _ => false,
        };
        waits && !self.planned.retracts && !self.stored.retracts
    }

    fn stores_only_keys(&self) -> bool {
        matches!(&self.step.action, Action::Earliest(spec) if spec.time.is_none())
    }

    fn has_same_layout(&self) -> bool {
        // the newest rows of a table are stored with the names of their columns
        let is_same = |(new, old): (&StateColumn, &StateColumn)| {
            new.data_type == old.data_type && (new.name == old.name || self.kind != Kind::Upsert)
        };
        self.columns.iter().copied().eq((0..self.stored.columns.len()).map(Some))
            && self.planned.key == self.stored.key
            && self.pairs().all(is_same)
    }

    /// The stored columns that become the key.
    fn key(&self) -> impl Iterator<Item = Option<usize>> {
        self.planned.key.iter().map(|column| self.columns[*column])
    }

    /// Each column of the step that has a stored one, with that.
    fn pairs(&self) -> impl Iterator<Item = (&StateColumn, &StateColumn)> {
        let columns = self.planned.columns.iter().zip(&self.columns);
        columns.filter_map(|(new, from)| Some((new, &self.stored.columns[(*from)?])))
    }

    fn differences(&self) -> Differences {
        let Mapping { planned, stored, .. } = self;
        let rows = planned.rows != stored.rows || planned.parameters.lineage != stored.parameters.lineage;
        if self.stores_only_keys() {
            return Differences { rows, ..Differences::default() };
        }
        let added = planned.columns.iter().zip(&self.columns).filter(|(_, from)| from.is_none());
        let kept: BTreeSet<(usize, &str)> = self.pairs().map(|(_, old)| (old.input, old.lineage())).collect();
        Differences {
            rows,
            redefined: names(self.pairs().filter(|(new, old)| new.lineage() != old.lineage()).map(|(new, _)| new)),
            added: names(added.map(|(new, _)| new)),
            removed: names(stored.columns.iter().filter(|old| !kept.contains(&(old.input, old.lineage())))),
            widened: names(self.pairs().filter(|(new, old)| new.data_type != old.data_type).map(|(new, _)| new)),
            is_reordered: !self.columns.iter().flatten().is_sorted(),
        }
    }

    fn into_fit(self) -> Fit {
        let differences = self.differences();
        let is_migrated = !self.has_same_layout() || self.planned.version != self.stored.version;
        let migration = is_migrated.then(|| Migration { stored: self.stored.clone(), columns: self.columns });
        Fit { migration, differences }
    }
}

/// The names of `columns`, with one for all fields of an aggregate's state.
fn names<'a>(columns: impl Iterator<Item = &'a StateColumn>) -> Vec<String> {
    let mut names: Vec<String> = columns.map(|column| column.name.clone()).collect();
    names.dedup();
    names
}
