//! Declares tables, views and inserts of a definition that is not SQL text: the planner's interface for other front ends.
//!
//! Each call plans at once and does not depend on the others. So a front end can go on after an error and report all of them. The resulting
//! plan is that of the same statements in SQL.

use crate::describe::tables::{Facts, Relation, RelationKind, note_uses, view_relation};
use crate::fragment::{Fragment, QueryBuilder};
use crate::planner::Query;
use crate::session::Session;
use crate::text::create_table::{ColumnKind, ColumnText, CreateTable, parse_element};
use crate::text::dialect::normal;
use crate::text::nesting::{parser, with_stack};
use crate::text::place::Text;
use crate::text::tokens::rewrite;
use crate::text::{CreateView, EmitClause, Insert, TrailingClauses, settings};
use arrow::datatypes::SchemaRef;
use highwater_connector::OptionText;
use highwater_core::error::{Error, Result, nearest};
use highwater_core::time::Micros;
use highwater_format::declared::DeclaredField;
use highwater_plan::Connectors;
use highwater_plan::{Choices, Plan};
use sqlparser::ast::Ident;
use sqlparser::tokenizer::{Token, TokenWithSpan};
use std::collections::{BTreeMap, BTreeSet};

/// The values of `emit` in [`TrailingClauseText`].
const EMITS: [(&str, EmitClause); 3] =
    [("final", EmitClause::Final), ("changes", EmitClause::Changes), ("on_window_close", EmitClause::OnWindowClose)];

/// The columns of a table.
#[derive(Debug, Clone)]
pub enum Columns {
    /// Declared columns, by name and in order.
    Declared(Vec<(Fragment, Column)>),
    /// The columns of an Arrow schema, for rows that exist already.
    Like(SchemaRef),
}

/// The origin of a column's values.
#[derive(Debug, Clone)]
pub enum Column {
    /// A column of the records: its type, perhaps followed by `NOT NULL` and the like.
    Typed(Fragment),
    /// An expression over the other columns of the row.
    Computed(Fragment),
}

/// The parts of a table's declaration.
#[derive(Debug, Clone)]
pub struct Table {
    /// Name of the table.
    pub name: Fragment,
    /// Columns of the table.
    pub columns: Columns,
    /// The event-time column and the expression of its watermark.
    pub watermark: Option<(Fragment, Fragment)>,
    /// The columns of its primary key.
    pub primary_key: Vec<Fragment>,
    /// Options of the table, `connector` included.
    pub options: Vec<(Fragment, Fragment)>,
}

/// The relations of a pipeline that have been declared so far.
pub struct Relations<'a> {
    session: Session<'a>,
    connectors: &'a dyn Connectors,
    queries: Vec<Query>,
    declared: Vec<Relation>,
    written: BTreeSet<String>,
}

impl<'a> Relations<'a> {
    /// A pipeline without relations. `reads` has the number of readers of each relation to come: one with several is planned once for
    /// all.
    pub fn new(text: Text<'a>, reads: BTreeMap<String, usize>, connectors: &'a dyn Connectors) -> Self {
        Relations {
            session: Session::with_reads(text, reads, connectors),
            connectors,
            queries: Vec::new(),
            declared: Vec::new(),
            written: BTreeSet::new(),
        }
    }

    /// Changes setting `setting`, as `SET` does. `name` is its name in the definition, for errors.
    pub fn set(&mut self, setting: &str, name: &Fragment, value: &Fragment) -> Result<()> {
        let option = self.session.setting_value(setting, option(self.session.text, name, value));
        let mut dialect = self.session.catalog.dialect();
        settings::set(&mut self.session.settings, &mut dialect, setting, option)?;
        self.session.catalog.set_dialect(dialect);
        self.session.follow_settings();
        Ok(())
    }

    /// The columns of a table or view, if it is declared.
    pub fn columns(&self, name: &str) -> Option<SchemaRef> {
        let catalog = &self.session.catalog;
        let table = catalog.tables.get(name).map(|table| SchemaRef::clone(&table.schema));
        table.or_else(|| catalog.views.get(name).map(|view| SchemaRef::clone(&view.schema)))
    }

    /// Refuses an operator that the embedding program has not registered.
    pub fn operator(&self, call: &Fragment) -> Result<()> {
        let name = call.name(self.session.text)?;
        let names = || self.connectors.operators().iter().map(|operator| operator.name());
        if names().any(|known| known.eq_ignore_ascii_case(&name)) {
            return Ok(());
        }
        let error = Error::invalid(format!("unknown operator '{name}'"));
        let error = match nearest(&name, names()) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None if names().next().is_none() => error.help("operators come from the program: see docs/guides/rust.md"),
            None => error.help(format!("the program's operators are {}", names().collect::<Vec<_>>().join(", "))),
        };
        Err(self.session.text.wrong(error, call))
    }

    /// Declares a table.
    ///
    /// # Errors
    /// All errors that can be told apart.
    pub fn table(&mut self, parts: &Table) -> Result<(), Vec<Error>> {
        let text = self.session.text;
        let mut wrong = Vec::new();
        let mut table = CreateTable {
            // a front end has no syntax for NOT ENFORCED, so a key always has it
            key_trusted: true,
            ..CreateTable::new(Ident::new(""))
        };
        let mut keep = |result: Result<()>| wrong.extend(result.err());
        keep(parts.name.ident(text).map(|name| table.name = name));
        match &parts.columns {
            Columns::Declared(columns) => {
                for (name, kind) in columns {
                    keep(element(text, column_words(text, name, kind), &mut table));
                    if let (Some(column), Ok(original_name)) = (table.columns.last_mut(), name.original_name(text)) {
                        column.declared.name = original_name;
                    }
                }
            }
            Columns::Like(schema) => table.columns.extend(schema.fields().iter().map(|field| {
                let kind = ColumnKind::Physical { data_type: field.data_type().clone(), nullable: field.is_nullable() };
                ColumnText {
                    name: Ident::with_quote('"', field.name()),
                    declared: DeclaredField {
                        name: self.session.casing.typed_name(field.name()).clone(),
                        ..DeclaredField::of(field)
                    },
                    kind,
                    is_inferred: false,
                    is_uuid: false,
                }
            })),
        }
        if let Some((column, value)) = &parts.watermark {
            keep(element(text, watermark_words(text, column, value), &mut table));
        }
        for column in &parts.primary_key {
            keep(column.ident(text).map(|name| table.primary_key.push(name)));
        }
        for (name, value) in &parts.options {
            table.options.insert(name.text().to_owned(), option(text, name, value));
        }
        if !wrong.is_empty() {
            return Err(wrong);
        }
        let facts = Facts::of(&table);
        with_stack(|| self.session.create_table(table, self.connectors)).map_err(|error| vec![error])?;
        self.declared.push(facts.relation(&self.session, text.place(parts.name.start().into())));
        Ok(())
    }

    /// Declares a view: a query with a name.
    pub fn view(&mut self, name: &Fragment, query: QueryBuilder) -> Result<(), Vec<Error>> {
        let query = with_stack(|| query.query())?;
        let one = |error| vec![error];
        let view = CreateView {
            name: name.ident(self.session.text).map_err(one)?,
            materialized: false,
            columns: Vec::new(),
            query,
            if_not_exists: false,
            or_replace: false,
            emit_changes: false,
        };
        let (called, start) = (normal(&view.name), name.start().into());
        with_stack(|| self.session.create_view(view, start)).map_err(one)?;
        let place = self.session.text.place(start);
        self.declared.push(view_relation(&self.session, called, RelationKind::Step, place));
        Ok(())
    }

    /// Writes the rows of `query` into `columns` of `table`; into all if there are none. `ending` has the clauses after the query: see
    /// docs/reference/graph.md.
    pub fn insert(
        &mut self,
        table: &Fragment,
        columns: &[Fragment],
        query: QueryBuilder,
        ending: &TrailingClauseText,
    ) -> Result<(), Vec<Error>> {
        let text = self.session.text;
        let one = |error| vec![error];
        let query = with_stack(|| query.query())?;
        let insert = Insert {
            start: table.start().into(),
            table: Some(table.ident(text).map_err(one)?),
            partition: Vec::new(),
            columns: columns.iter().map(|column| column.ident(text)).collect::<Result<_>>().map_err(one)?,
            query,
            ending: ending.read(text).map_err(one)?,
        };
        self.written.extend(insert.table.as_ref().map(normal));
        self.queries.push(with_stack(|| self.session.insert(insert, 0)).map_err(one)?);
        Ok(())
    }

    /// Describes all relations, in the order of their declarations.
    pub fn list(mut self) -> Vec<Relation> {
        note_uses(&mut self.declared, &self.session, &self.written);
        self.declared
    }

    /// Plans all inserts, with `overrides` as `--set key=value` gives them.
    pub fn plan(self, overrides: &[(String, String)]) -> Result<Plan> {
        self.plan_with(overrides, &Choices::default())
    }

    /// As [`Relations::plan`], with the `choices` of an earlier plan. Like `overrides`, they apply after the queries are bound.
    pub(crate) fn plan_with(mut self, overrides: &[(String, String)], choices: &Choices) -> Result<Plan> {
        self.session.choices.clone_from(choices);
        let mut dialect = self.session.catalog.dialect();
        let temporal_filters = self.session.settings.temporal_filters;
        settings::set_all(&mut self.session.settings, &mut dialect, overrides)?;
        self.session.follow_settings();
        if temporal_filters != self.session.settings.temporal_filters {
            return Err(Error::invalid("'temporal_filters' cannot be overridden for an operator graph")
                .help("write `temporal_filters: …` below `pipeline:` in the file"));
        }
        if dialect != self.session.catalog.dialect() {
            return Err(Error::invalid("the dialect of an operator graph cannot be overridden")
                .help("write `dialect: …` below `pipeline:` in the file"));
        }
        with_stack(|| {
            self.session.extend_old_rules(&self.queries);
            self.session.steps(&self.queries, self.connectors)
        })
    }
}

fn option(text: Text, name: &Fragment, value: &Fragment) -> OptionText {
    OptionText { text: value.text().to_owned(), places: Some((text.excerpt(name.span()), text.excerpt(value.span()))) }
}

/// Parses one element between the commas of CREATE TABLE.
fn element(text: Text, words: Result<Vec<TokenWithSpan>>, table: &mut CreateTable) -> Result<()> {
    let words = words?;
    let end = words[words.len() - 1].span.end;
    let mut parser = parser().with_tokens_with_locations(rewrite(words));
    parse_element(text, &mut parser, table).map_err(|failure| failure.into_error(text, end))?;
    let rest = parser.peek_token();
    match rest.token {
        Token::EOF => Ok(()),
        other => Err(text.error_at(
            Error::invalid(format!("expected the end of the column's type, found {other}")),
            rest.span.start,
        )),
    }
}

fn column_words(text: Text, name: &Fragment, kind: &Column) -> Result<Vec<TokenWithSpan>> {
    let mut words = vec![name.word(text)?];
    match kind {
        Column::Typed(data_type) => words.extend(data_type.tokens(text)?),
        Column::Computed(value) => {
            words.extend(Fragment::at("AS", value.start()).tokens(text)?);
            words.extend(value.expression_words(text)?);
        }
    }
    Ok(words)
}

fn watermark_words(text: Text, column: &Fragment, value: &Fragment) -> Result<Vec<TokenWithSpan>> {
    let mut words = Fragment::at("WATERMARK FOR", column.start()).tokens(text)?;
    words.push(column.word(text)?);
    words.extend(Fragment::at("AS", value.start()).tokens(text)?);
    words.extend(value.expression_words(text)?);
    Ok(words)
}

/// The clauses after a query, as text.
#[derive(Debug, Clone, Default)]
pub struct TrailingClauseText {
    /// When results are emitted: `final`, `changes` or `on_window_close`.
    pub emit: Option<Fragment>,
    /// Allowed lateness: the time that windows stay open after the watermark has reached their end, such as `10 min`.
    pub lateness: Option<Fragment>,
    /// The table for rows that come too late for their windows.
    pub late: Option<Fragment>,
}

impl TrailingClauseText {
    fn read(&self, text: Text) -> Result<TrailingClauses> {
        let emit = self.emit.as_ref().map(|emit| Ok((emit_clause(text, emit)?, emit.start().into())));
        let lateness = self.lateness.as_ref().map(|words| {
            let micros = humantime::parse_duration(words.text()).ok().map(|time| time.as_micros());
            let micros = micros.and_then(|micros| Micros::try_from(micros).ok());
            let wrong = || Error::invalid(format!("'{}' is not a duration", words.text()));
            let micros =
                micros.ok_or_else(|| text.error_at(wrong().help("write one such as '5s'"), words.start().into()));
            Ok((micros?, words.start().into()))
        });
        let late = self.late.as_ref().map(|late| late.ident(text));
        Ok(TrailingClauses {
            emit: emit.transpose()?,
            lateness: lateness.transpose()?,
            late: late.transpose()?,
            on_conflict: None,
        })
    }
}

fn emit_clause(text: Text, emit: &Fragment) -> Result<EmitClause> {
    let known = EMITS.iter().find(|(name, _)| *name == emit.text());
    known.map(|(_, clause)| *clause).ok_or_else(|| {
        let error =
            Error::invalid(format!("'{}' is not one of {}", emit.text(), EMITS.map(|(name, _)| name).join(", ")));
        let error = match nearest(emit.text(), EMITS.map(|(name, _)| name)) {
            Some(near) => error.help(format!("did you mean '{near}'?")),
            None => error,
        };
        text.error_at(error, emit.start().into())
    })
}
