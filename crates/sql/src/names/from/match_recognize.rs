//! `MATCH_RECOGNIZE` in FROM: reads the pattern and its clauses into a [`MatchRows`].

mod reader;

use super::match_rows::MatchRows;
use super::windows::interval_micros;
use crate::names::errors::at;
use crate::names::values::postgres;
use crate::text::tokens::WITHIN;
use arrow::datatypes::{Field, FieldRef, Metadata};
use datafusion_common::config::ConfigOptions;
use datafusion_common::{Column, DFSchema, Result, TableReference};
use datafusion_expr::logical_plan::{Extension, LogicalPlan, LogicalPlanBuilder};
use datafusion_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion_expr::{Expr, ExprSchemable, cast};
use datafusion_optimizer::Analyzer;
use highwater_core::error::Error;
use highwater_core::time::Micros;
use highwater_plan::{End, Matching, Skip, SortColumn, Variable};
use reader::{Draft, Reader};
use sqlparser::ast::{
    self, AfterMatchSkip, MatchRecognizePattern, MatchRecognizeSymbol, Measure, RepetitionQuantifier, RowsPerMatch,
    Spanned, SymbolDefinition, TableFactor,
};
use sqlparser::tokenizer::Span;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Plans `MATCH_RECOGNIZE`.
#[derive(Debug)]
pub(crate) struct MatchRecognize {
    /// False with `Old::UnsortedPatternColumns`. Those states have their columns in hash order, so a fixed order would never match some of them.
    pub sorts_columns: bool,
    /// Gives the input PostgreSQL's values, and with them the types that the pattern is bound to.
    pub rewrite_input: fn(LogicalPlan) -> Result<LogicalPlan>,
}

impl RelationPlanner for MatchRecognize {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        let TableFactor::MatchRecognize {
            table,
            partition_by,
            order_by,
            measures,
            rows_per_match,
            after_match_skip,
            pattern,
            mut symbols,
            alias,
        } = relation
        else {
            return Ok(RelationPlanning::Original(Box::new(relation)));
        };
        if let Some(RowsPerMatch::AllRows(_)) = rows_per_match {
            let error = Error::unsupported("ALL ROWS PER MATCH is not supported");
            return Err(at(
                &*table,
                error.help("write ONE ROW PER MATCH, and aggregates such as COUNT(A.id) in MEASURES"),
            ));
        }
        let within = symbols.iter().position(|symbol| symbol.symbol.value == WITHIN).map(|place| symbols.remove(place));
        let within = within.map(|within| length(&within.definition, context)).transpose()?;
        let mut variables = Vec::new();
        add_variables(&pattern, &mut variables, context)?;
        mark_optional(&mut variables);

        let input = context.plan(*table)?;
        let input = if postgres::applies_in(context.context_provider()) { (self.rewrite_input)(input)? } else { input };
        let input = with_final_types(input, context.context_provider().options())?;
        let names: Vec<String> = variables.iter().map(|variable| variable.name.clone()).collect();
        let mut reader = Reader { context, input: input.schema(), names: &names, current: None };
        let keys = partition_by.iter().map(|key| reader.column(key, "PARTITION BY")).collect::<Result<Vec<_>>>()?;
        let order = reader.order(&order_by)?;
        let mut conditions: Vec<Option<Draft>> = vec![None; variables.len()];
        for SymbolDefinition { symbol, definition } in &symbols {
            let variable = reader.variable(symbol)?;
            reader.current = Some(variable);
            conditions[variable] = Some(reader.draft(vec![definition.clone()])?);
        }
        reader.current = None;
        let skip = match &after_match_skip {
            // Flink's default, not that of the standard
            None | Some(AfterMatchSkip::ToNextRow) => Skip::ToNextRow,
            Some(AfterMatchSkip::PastLastRow) => Skip::PastLastRow,
            Some(AfterMatchSkip::ToFirst(variable)) => Skip::To(End::First, reader.variable(variable)?),
            Some(AfterMatchSkip::ToLast(variable)) => Skip::To(End::Last, reader.variable(variable)?),
        };
        let (values, aliases): (Vec<_>, Vec<_>) =
            measures.into_iter().map(|Measure { expr, alias }| (expr, reader.context.normalize_ident(alias))).unzip();
        let measures = reader.draft(values)?;

        // only the columns that are read enter the operator
        let drafts = || conditions.iter().flatten().chain([&measures]);
        let all = keys.iter().chain(order.iter().map(|(column, _)| column)).cloned();
        let read =
            all.chain(drafts().flat_map(|draft| draft.columns(input.schema(), self.sorts_columns))).collect::<Vec<_>>();
        let mut places = BTreeSet::new();
        let read = read
            .into_iter()
            .filter(|column| input.schema().maybe_index_of_column(column).is_some_and(|place| places.insert(place)));
        let input =
            LogicalPlanBuilder::from(input.clone()).project(read.map(Expr::Column).collect::<Vec<_>>())?.build()?;
        let rows = input.schema();
        let place = |column: &Column| rows.index_of_column(column);
        for (variable, draft) in variables.iter_mut().zip(&conditions) {
            variable.condition = draft.as_ref().map(|draft| draft.compile(rows)).transpose()?;
        }
        let sort = |(column, by): &(Column, SortColumn)| Ok(SortColumn { column: place(column)?, ..*by });
        let spec = Matching {
            keys: keys.iter().map(place).collect::<Result<_>>()?,
            time: place(&order[0].0)?,
            order: order[1..].iter().map(sort).collect::<Result<_>>()?,
            pattern: variables,
            within,
            skip,
            measures: measures.compile(rows)?,
        };
        spec.check().map_err(|error| at(&Place::of(&pattern), error))?;

        let mut fields: Vec<(Option<TableReference>, FieldRef)> =
            spec.keys.iter().map(|key| (None, Arc::clone(rows.field(*key)))).collect();
        for (value, name) in measures.values.iter().zip(aliases) {
            let data_type = value.get_type(&measures.schema)?;
            fields.push((None, Arc::new(Field::new(name, data_type, true))));
        }
        let schema = Arc::new(DFSchema::new_with_metadata(fields, Metadata::new())?);
        let node = MatchRows { input: Arc::new(input), spec: Arc::new(spec), schema };
        let plan = LogicalPlan::Extension(Extension { node: Arc::new(node) });
        Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, alias))))
    }
}

/// A place in the text.
struct Place(Span);

impl Spanned for Place {
    fn span(&self) -> Span {
        self.0
    }
}

impl Place {
    /// The place of the first variable in `pattern`.
    fn of(pattern: &MatchRecognizePattern) -> Self {
        use MatchRecognizePattern as P;
        match pattern {
            P::Symbol(MatchRecognizeSymbol::Named(name)) | P::Exclude(MatchRecognizeSymbol::Named(name)) => {
                Place(name.span)
            }
            P::Group(inner) | P::Repetition(inner, _) => Place::of(inner),
            P::Concat(parts) | P::Alternation(parts) => parts.first().map_or(Place(Span::empty()), Place::of),
            _ => Place(Span::empty()),
        }
    }
}

/// `input` with the types that its columns have after coercion, which may widen a UNION or a CASE. The pattern is bound before that.
fn with_final_types(input: LogicalPlan, options: &ConfigOptions) -> Result<LogicalPlan> {
    // an error is reported with the whole query, unless the passes before its coercion mend it
    let Ok(coerced) = Analyzer::new().execute_and_check(input.clone(), options, |_, _| {}) else { return Ok(input) };
    let fields = || input.schema().iter().zip(coerced.schema().fields());
    if fields().all(|((_, written), coerced)| written.data_type() == coerced.data_type()) {
        return Ok(input);
    }
    let typed = fields().map(|((table, written), coerced)| {
        let column = Expr::Column(Column::from((table, written)));
        if written.data_type() == coerced.data_type() {
            return column;
        }
        cast(column, coerced.data_type().clone()).alias_qualified(table.cloned(), written.name())
    });
    LogicalPlanBuilder::from(input.clone()).project(typed.collect::<Vec<_>>())?.build()
}

/// The length of WITHIN in microseconds.
fn length(interval: &ast::Expr, context: &mut dyn RelationPlannerContext) -> Result<Micros> {
    let value = context.sql_to_expr(interval.clone(), &DFSchema::empty())?;
    let micros = interval_micros(&value).and_then(|micros| if micros > 0 { Ok(micros) } else { Err("is not above 0") });
    micros.map_err(|reason| {
        at(
            interval,
            Error::invalid(format!("WITHIN {reason}")).help("write a constant such as WITHIN INTERVAL '1' HOUR"),
        )
    })
}

/// Adds the variables of `pattern` in order.
fn add_variables(
    pattern: &MatchRecognizePattern,
    variables: &mut Vec<Variable>,
    context: &dyn RelationPlannerContext,
) -> Result<()> {
    use MatchRecognizePattern as P;
    let no = |what: &str, help: &str| {
        Err(at(&Place::of(pattern), Error::unsupported(format!("{what} in a PATTERN is not supported")).help(help)))
    };
    match pattern {
        P::Symbol(MatchRecognizeSymbol::Named(name)) => {
            let called = context.normalize_ident(name.clone());
            if variables.iter().any(|known| known.name == called) {
                let error = Error::invalid(format!("variable {name} is in the pattern twice"));
                return Err(at(
                    &Place(name.span),
                    error.help("give each occurrence its own variable, with the same condition if need be"),
                ));
            }
            variables.push(Variable { name: called, min: 1, max: Some(1), greedy: false, condition: None });
            Ok(())
        }
        P::Concat(parts) => parts.iter().try_for_each(|part| add_variables(part, variables, context)),
        P::Group(inner) => add_variables(inner, variables, context),
        P::Repetition(inner, quantifier) => {
            // sqlparser reads the reluctant `A+?` as `(A+)?`, but keeps parentheses that are written
            let (inner, quantifier, greedy) = match (inner.as_ref(), quantifier) {
                (P::Repetition(inner, quantifier), RepetitionQuantifier::AtMostOne) => (inner, quantifier, false),
                _ => (inner, quantifier, true),
            };
            let before = variables.len();
            add_variables(inner, variables, context)?;
            let ([variable], false) = (&mut variables[before..], matches!(**inner, P::Repetition(..))) else {
                return no("a quantifier on a group of variables", "repeat single variables, such as A+ B+");
            };
            (variable.min, variable.max) = match *quantifier {
                RepetitionQuantifier::ZeroOrMore => (0, None),
                RepetitionQuantifier::OneOrMore => (1, None),
                RepetitionQuantifier::AtMostOne => (0, Some(1)),
                RepetitionQuantifier::Exactly(n) => (n, Some(n)),
                RepetitionQuantifier::AtLeast(n) => (n, None),
                RepetitionQuantifier::AtMost(n) => (0, Some(n)),
                RepetitionQuantifier::Range(n, m) => (n, Some(m)),
            };
            variable.greedy = greedy && variable.max != Some(variable.min);
            Ok(())
        }
        P::Alternation(_) => {
            no("an alternative", "write one variable whose condition has an OR, or two queries with UNION ALL")
        }
        P::Permute(_) => no("PERMUTE", "write one query for each order, with UNION ALL"),
        P::Exclude(_) => no("an exclusion", "leave out {- and -}: MEASURES decide what is written"),
        P::Symbol(_) => no("an anchor", "a stream has no first and no last row: leave ^ and $ out"),
    }
}

/// A variable `B?` at the end of a pattern takes no row, as in Flink: a match ends as soon as it can.
fn mark_optional(variables: &mut [Variable]) {
    let end = variables.iter().rposition(|variable| variable.min > 0).unwrap_or(0);
    let optional = variables.iter_mut().skip(end).filter(|variable| (variable.min, variable.max) == (0, Some(1)));
    optional.for_each(|variable| variable.greedy = false);
}
