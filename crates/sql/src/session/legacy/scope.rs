//! Confines old rules to the queries that have them, and to the tables and views that those use.
//!
//! A table has one source, and a shared view one state, so a query with the current rules reads them as the old queries do. It gets a
//! warning where that can change its results. Any other view is planned a second time for it.

use crate::names::tables::{ColumnDef, TableDef, ViewDef, table_of_source};
use crate::names::time::clock::is_clock_column;
use crate::planner::{Needs, Query, collect_needs};
use crate::session::inserts::printed_name;
use crate::session::upstream_views::upstream_names;
use crate::session::views::is_repeatable;
use crate::session::{Session, mirrors, query_of};
use crate::text::dialect::normal;
use crate::text::reads::Reads;
use crate::text::walk::walk;
use crate::text::{CreateView, Kind, Statement, statements};
use datafusion_expr::logical_plan::LogicalPlan;
use highwater_core::error::Result;
use highwater_plan::{Connectors, Old, Rules, WhenAllIdle};
use sqlparser::ast::Ident;
use sqlparser::tokenizer::Location;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Session<'_> {
    /// Gives old rules to the tables and views that the old queries in `parsed` use. Returns the statements as those rules parse them.
    pub fn prepare_old_rules(
        &mut self,
        mut parsed: Vec<Statement>,
        mode: mirrors::Mode,
        connectors: &dyn Connectors,
    ) -> Vec<Statement> {
        let rules = self.choices.oldest();
        if !rules.is_old() {
            return parsed;
        }
        if rules.has(Old::PartialFlinkDialect) {
            let statements = statements::parse_reader(self.text, rules, &mut upstream_names(connectors));
            (parsed, self.mirrors) = mirrors::expand(self.text, statements, mode, &self.choices, connectors);
        }
        let is_printed = |kind: &Kind| matches!(kind, Kind::Insert(insert) if insert.table.is_none());
        let mut printed = parsed.iter().filter(|statement| is_printed(&statement.kind)).count();
        let mut used = Reads(BTreeMap::new());
        // A statement uses only what is declared before it.
        for Statement { kind, .. } in parsed.iter().rev() {
            printed -= usize::from(is_printed(kind));
            let name = kind.declared_name();
            if !self.rules_of(kind, printed).is_old() && !name.as_ref().is_some_and(|name| used.0.contains_key(name)) {
                continue;
            }
            self.choices.relations.extend(name.map(|name| (name, rules)));
            if let Some(query) = query_of(kind) {
                let _ = walk(query, &mut used);
            }
            match kind {
                Kind::Insert(insert) => used.0.extend(insert.table.iter().map(|table| (normal(table), 1))),
                Kind::CreateTable(table) => used.0.extend(table.inherits_from.clone().map(|base| (base, 1))),
                _ => {}
            }
        }
        parsed
    }

    /// Gives old rules to the tables and views that the old ones among the `queries` of a graph read.
    pub fn extend_old_rules(&mut self, queries: &[Query]) {
        for query in queries {
            let rules = self.choices.of_query(&query.table.name);
            if rules.is_old() {
                let read = self.relations_read_by(&query.plan);
                self.choices.relations.extend(read.into_iter().map(|name| (name, rules)));
            }
        }
    }

    /// The rules of `statement`, which follows `printed` SELECTs without an INSERT.
    pub fn rules_of(&self, statement: &Kind, printed: usize) -> Rules {
        let choices = &self.choices;
        match statement {
            Kind::Insert(insert) => {
                choices.of_query(&insert.table.as_ref().map_or_else(|| printed_name(printed), normal))
            }
            Kind::CreateView(view) if view.materialized && choices.of_query(&normal(&view.name)).is_old() => {
                choices.oldest()
            }
            other => other.declared_name().map_or(choices.rules, |name| choices.of_relation(&name)),
        }
    }

    /// As [`Session::create_view`]. If the view has old rules and shares no state, the other queries get a version with the current rules.
    pub fn create_view_for_all_rules(&mut self, view: CreateView, start: Location) -> Result<Option<Ident>> {
        let rules = self.catalog.rules;
        let name = normal(&view.name);
        let is_skipped = self.is_declared(&name) && !view.or_replace;
        let are_all_old = self.choices.rules.is_old() && self.choices.queries.is_empty();
        if !rules.is_old() || are_all_old || is_skipped {
            return self.create_view(view, start);
        }
        self.catalog.set_rules(Rules::default());
        let current = self.plan_view(&view, start);
        self.catalog.set_rules(rules);
        let served = self.create_view(view, start)?;
        self.catalog.current_views.remove(&name);
        if let Ok((plan, schema)) = current
            && (!self.catalog.views[&name].shared || is_repeatable(&plan))
        {
            let view = ViewDef { plan, schema, shared: false, keeps_values: false, start };
            self.catalog.current_views.insert(name.clone(), Arc::new(view));
        }
        // The query that serves the view is planned next.
        self.catalog.set_rules(self.choices.of_query(&name));
        Ok(served)
    }

    /// A warning for each of the `queries` that has the current rules, but reads a table or view to which old rules make a difference.
    pub fn shared_old_relations(&self, queries: &[Query]) -> BTreeSet<String> {
        let mut warnings = BTreeSet::new();
        for query in queries.iter().filter(|query| !self.choices.of_query(&query.table.name).is_old()) {
            for name in self.relations_read_by(&query.plan) {
                let rules = self.choices.of_relation(&name);
                let kind = match self.catalog.tables.get(&name) {
                    Some(table) if self.is_read_differently(table, rules) => "table",
                    None if rules.is_old() && rules != Rules::OF_0_3 => "view",
                    _ => continue,
                };
                warnings.insert(format!(
                    "the query of '{}' reads {kind} '{name}', which keeps plan revision {} for older queries. If it needs the later \
                     corrections there, declare the {kind} again under another name, and read that",
query.table.name, rules.revision.number()));
            }
        }
        warnings
    }

    /// True if `rules` may give `table` other columns, keys or times than the current rules do.
    fn is_read_differently(&self, table: &TableDef, rules: Rules) -> bool {
        let is_computed = |column: &ColumnDef| matches!(column, ColumnDef::Computed(_)) && !is_clock_column(column);
        let has_float_key = table.primary_key.iter().any(|key| table.schema.field(*key).data_type().is_floating());
        let skips_idle = self.settings.when_all_idle == WhenAllIdle::Highest && self.settings.idle_timeout.is_some();
        let differences = [
            (Old::LooseInference, self.inferred.contains_key(&table.name)),
            (Old::UncorrectedFunctions, table.columns.iter().any(is_computed)),
            (Old::FlinkTtlByEventTime, self.settings.forget_after.is_some()),
            (Old::PartialFlinkDialect, skips_idle),
            (Old::RawFloatKeys, has_float_key),
        ];
        differences.into_iter().any(|(old, applies)| applies && rules.has(old))
    }

    /// The tables and shared views that `plan` reads, also through views.
    pub(in crate::session) fn relations_read_by(&self, plan: &LogicalPlan) -> BTreeSet<String> {
        let mut read = Needs::new();
        collect_needs(plan, &mut read);
        for name in self.views.iter().rev() {
            if read.contains_key(name) {
                collect_needs(&self.catalog.views[name].plan, &mut read);
            }
        }
        read.keys().map(|name| table_of_source(name).to_owned()).collect()
    }
}
