//! Compares the rows that two definitions give to their tables.
//!
//! A table whose rows replace each other is compared by what each key has at the end. Any other is a multiset, in which the rows of one
//! definition cancel those of the other.

use super::{Example, TableDiff};
use crate::model::rows::Column;
use highwater_core::batch::display::shortened;
use serde::{Deserialize, Serialize};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The values of a row as texts; `None` is NULL.
type Row = Vec<Option<String>>;

/// Rows with their weights.
pub(super) type Changes = Vec<(Row, i64)>;

/// A table or view, as one definition has it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Shape {
    pub name: String,
    /// The [identity](highwater_plan::Target::identity) of a table's target.
    pub target: Option<String>,
    pub columns: Vec<Column>,
    /// Columns in which no two rows are equal, if some are known.
    pub key: Option<Vec<usize>>,
    pub primary_key: Vec<usize>,
    /// Digests of the table's options, and of the query that writes it.
    pub options: BTreeMap<String, String>,
    pub lineage: String,
    /// True if a row replaces the one with its key.
    pub replaces: bool,
    /// True if it gets its rows from before the epochs that are compared.
    pub has_past: bool,
    pub is_view: bool,
}

/// The name under which each of the `old` tables is compared with the `new` ones. As at a start, a target counts before a name.
pub(super) fn names_among(old: &[Shape], new: &[Shape]) -> Vec<String> {
    let is_unchanged = |table: &Shape, others: &[Shape]| {
        others.iter().any(|other| other.name == table.name && other.target == table.target)
    };
    let mut free: Vec<&Shape> =
        new.iter().filter(|table| table.target.is_some() && !is_unchanged(table, old)).collect();
    let successor = |table: &Shape| {
        let place = free.iter().position(|other| other.target == table.target && !is_unchanged(table, new))?;
        Some(free.remove(place).name.clone())
    };
    let successors: Vec<Option<String>> = old.iter().map(successor).collect();
    let own_name = |Shape { name, .. }: &Shape| {
        if successors.iter().flatten().any(|taken| taken == name) { format!("{name} (former)") } else { name.clone() }
    };
    old.iter().zip(&successors).map(|(table, successor)| successor.clone().unwrap_or_else(|| own_name(table))).collect()
}

/// The origin of changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// The old definition, before the epochs that are compared.
    Before,
    Old,
    /// The new definition, before these epochs.
    NewPast,
    New,
}

impl Side {
    fn is_new(self) -> bool {
        matches!(self, Side::NewPast | Side::New)
    }
}

/// Collects the changes of both definitions.
pub(super) struct Comparer {
    tables: Vec<Table>,
}

/// A table of either definition. Its arrays have the old one first.
struct Table {
    diff: TableDiff,
    /// The table's index in each definition, and the indexes of the compared columns there.
    places: [Option<(usize, Vec<usize>)>; 2],
    /// Indexes into the compared columns.
    key: Option<Vec<usize>>,
    /// The new name of each column that has another one.
    renamed: BTreeMap<String, String>,
    is_view: bool,
    has_other_query: bool,
    /// True once it has got a row in the epochs that are compared, and a row of the new definition before them.
    has_rows: bool,
    has_new_past: bool,
    /// True if both definitions give its rows from before the epochs.
    has_pasts: bool,
    rows: Rows,
}

enum Rows {
    /// The row that each key has with either definition.
    ByKey(BTreeMap<Row, [Option<Row>; 2]>),
    /// How many more of each row the new definition gives.
    Counted(BTreeMap<Row, i64>),
}

impl Comparer {
    pub(super) fn new(old: &[Shape], new: &[Shape]) -> Comparer {
        let mut shapes: BTreeMap<&str, [Option<(usize, &Shape)>; 2]> = BTreeMap::new();
        let names = names_among(old, new);
        for (index, shape) in old.iter().enumerate() {
            shapes.entry(&names[index]).or_default()[0] = Some((index, shape));
        }
        for (index, shape) in new.iter().enumerate() {
            shapes.entry(&shape.name).or_default()[1] = Some((index, shape));
        }
        Comparer { tables: shapes.into_iter().map(|(name, shapes)| Table::new(name, shapes)).collect() }
    }

    /// Adds the changes of one epoch, which are by the tables of their definition.
    pub(super) fn add(&mut self, side: Side, mut tables: Vec<Changes>) {
        for table in &mut self.tables {
            let Some((index, columns)) = &table.places[usize::from(side.is_new())] else { continue };
            let compared = |(row, weight): (Row, i64)| (pick(&row, columns), weight);
            let changes = std::mem::take(&mut tables[*index]).into_iter().map(compared).collect();
            table.add(side, changes);
        }
    }

    /// Says which columns are compared although their names differ.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.tables.iter().flat_map(|Table { diff, renamed, .. }| {
            renamed.iter().map(move |(old, new)| {
                format!("column \"{new}\" of \"{}\" was compared with the former \"{old}\"", diff.name)
            })
        })
    }

    /// The differences, with up to `examples` of each kind. Equal rows test a new query only if its change `is_covered` by the replay. If
    /// the past of a table `is_recomputed`, its rows count, too.
    pub(super) fn finish(
        self,
        examples: usize,
        is_covered: impl Fn(&str) -> bool,
        is_recomputed: impl Fn(&str) -> bool,
        is_from_start: bool,
    ) -> Vec<TableDiff> {
        let finish = |mut table: Table| {
            table.diff.covers_all_input = is_from_start || (table.has_pasts && is_recomputed(&table.diff.name));
            let name = &table.diff.name;
            let has_evidence = is_covered(name) && (table.has_rows || (is_recomputed(name) && table.has_new_past));
            table.finish(examples, has_evidence)
        };
        self.tables.into_iter().map(finish).collect()
    }
}

impl Table {
    fn new(name: &str, shapes: [Option<(usize, &Shape)>; 2]) -> Table {
        let present = || shapes.iter().flatten().map(|(_, shape)| *shape);
        let both = shapes[0].zip(shapes[1]).map(|((_, old), (_, new))| (old, new));
        let renamed = both.map(|(old, new)| renamed_columns(old, new)).unwrap_or_default();
        let name_of = |column: &Column| renamed.get(&column.name).unwrap_or(&column.name).clone();
        let index_in = |shape: &Shape, name: &str| shape.columns.iter().position(|column| name_of(column) == name);
        let names = present().take(1).flat_map(|shape| &shape.columns).map(name_of);
        let columns: Vec<String> =
            names.filter(|name| present().all(|shape| index_in(shape, name).is_some())).collect();
        let key_of = |shape: &Shape| -> Option<Vec<usize>> {
            shape
                .key
                .as_ref()?
                .iter()
                .map(|key| columns.iter().position(|name| *name == name_of(&shape.columns[*key])))
                .collect()
        };
        let key = present().map(key_of).reduce(|old, new| old.filter(|old| Some(old) == new.as_ref())).flatten();
        let place = |(index, shape): (usize, &Shape)| {
            (index, columns.iter().filter_map(|name| index_in(shape, name)).collect())
        };
        Table {
            places: shapes.map(|shape| shape.map(place)),
            is_view: present().all(|shape| shape.is_view),
            has_other_query: both.is_some_and(|(old, new)| old.lineage != new.lineage),
            has_rows: false,
            has_new_past: false,
            has_pasts: present().all(|shape| shape.has_past),
            rows: match key.is_some() && present().all(|shape| shape.replaces) {
                true => Rows::ByKey(BTreeMap::new()),
                false => Rows::Counted(BTreeMap::new()),
            },
            diff: TableDiff {
                name: name.to_owned(),
                in_old: shapes[0].is_some(),
                in_new: shapes[1].is_some(),
                key: key.iter().flatten().map(|column| columns[*column].clone()).collect(),
                changes: both.map(|(old, new)| changes_between(old, new)).unwrap_or_default(),
                columns: columns.clone(),
                ..TableDiff::default()
            },
            key,
            renamed,
        }
    }

    fn add(&mut self, side: Side, mut changes: Changes) {
        self.has_rows |= matches!(side, Side::Old | Side::New) && !changes.is_empty();
        self.has_new_past |= side == Side::NewPast && !changes.is_empty();
        match &mut self.rows {
            Rows::ByKey(rows) => {
                // a table that goes on has its earlier rows with the new definition, too
                let sides = match side {
                    Side::Before if self.diff.in_new => 0..2,
                    Side::Before | Side::Old => 0..1,
                    Side::NewPast | Side::New => 1..2,
                };
                changes.sort_by_key(|(_, weight)| *weight > 0);
                for (row, weight) in changes {
                    let key = pick(&row, self.key.as_deref().unwrap_or_default());
                    rows.entry(key).or_default()[sides.clone()].fill((weight > 0).then_some(row));
                }
            }
            // each definition gives a view all its rows again
            Rows::Counted(_) if side == Side::Before && !self.is_view => {}
            Rows::Counted(counts) => {
                for (row, weight) in changes {
                    let weight = if side.is_new() { weight } else { -weight };
                    match counts.entry(row) {
                        Entry::Occupied(count) if *count.get() == -weight => _ = count.remove(),
                        count => *count.or_default() += weight,
                    }
                }
            }
        }
    }

    fn finish(self, examples: usize, has_evidence: bool) -> TableDiff {
        let mut diff = self.diff;
        let differences: Vec<([Option<Row>; 2], u64)> = match self.rows {
            Rows::ByKey(rows) => rows.into_values().filter(|[old, new]| old != new).map(|rows| (rows, 1)).collect(),
            Rows::Counted(counts) => paired(counts, self.key.as_deref()),
        };
        let is_tested = has_evidence || !differences.is_empty();
        diff.untested = self.has_other_query && !is_tested;
        let mut shown = [0; 3];
        for ([old, new], count) in differences {
            let (kind, total) = match (&old, &new) {
                (None, _) => (0, &mut diff.appear),
                (_, None) => (1, &mut diff.vanish),
                _ => (2, &mut diff.change),
            };
            *total += count;
            if shown[kind] < examples {
                shown[kind] += 1;
                let cut = |row: Row| row.into_iter().map(|value| value.map(|value| shortened(&value))).collect();
                diff.examples.push(Example { old: old.map(cut), new: new.map(cut) });
            }
        }
        diff
    }
}

/// Pairs each column that only `old` has with a column of the same position and type that only `new` has.
fn renamed_columns(old: &Shape, new: &Shape) -> BTreeMap<String, String> {
    let lacks = |shape: &Shape, name: &str| shape.columns.iter().all(|column| column.name != name);
    let pairs = old.columns.iter().zip(&new.columns);
    let renamed = pairs.filter(|(a, b)| a.data_type == b.data_type && lacks(new, &a.name) && lacks(old, &b.name));
    renamed.map(|(a, b)| (a.name.clone(), b.name.clone())).collect()
}

/// The differences between the declarations of a table, in words.
fn changes_between(old: &Shape, new: &Shape) -> Vec<String> {
    let only_in = |verb: &str, own: &Shape, other: &Shape| -> Vec<String> {
        let columns = own.columns.iter().filter(|column| !other.columns.contains(column));
        columns.map(|column| format!("{verb} column {} {}", column.name, column.data_type)).collect()
    };
    let shared = |own: &Shape, other: &Shape| -> Vec<Column> {
        own.columns.iter().filter(|column| other.columns.contains(column)).cloned().collect()
    };
    let key = |shape: &Shape| shape.primary_key.iter().map(|key| shape.columns[*key].name.clone()).collect::<Vec<_>>();
    let renamed = Vec::from_iter((old.name != new.name).then(|| format!("is renamed from {}", old.name)));
    let mut changes = [renamed, only_in("loses", old, new), only_in("gets", new, old)].concat();
    changes.extend((shared(old, new) != shared(new, old)).then(|| "its columns change places".to_owned()));
    changes.extend((key(old) != key(new)).then(|| "its key changes".to_owned()));
    let options: BTreeSet<&String> = old.options.keys().chain(new.options.keys()).collect();
    let options = options.into_iter().filter(|name| old.options.get(*name) != new.options.get(*name));
    changes.extend(options.map(|name| format!("option '{name}' changes")));
    changes
}

/// The rows that only one definition gives, each with its number. Where a `key` has just one of each, they are a pair.
fn paired(counts: BTreeMap<Row, i64>, key: Option<&[usize]>) -> Vec<([Option<Row>; 2], u64)> {
    let mut by_key: BTreeMap<Option<Row>, Changes> = BTreeMap::new();
    counts.into_iter().for_each(|change| by_key.entry(key.map(|key| pick(&change.0, key))).or_default().push(change));
    let alone = |(row, count): (Row, i64)| {
        (if count < 0 { [Some(row), None] } else { [None, Some(row)] }, count.unsigned_abs())
    };
    let of_key = |(key, changes): (Option<Row>, Changes)| match changes.as_slice() {
        [(old, -1), (new, 1)] | [(new, 1), (old, -1)] if key.is_some() => {
            vec![([Some(old.clone()), Some(new.clone())], 1)]
        }
        _ => changes.into_iter().map(alone).collect(),
    };
    by_key.into_iter().flat_map(of_key).collect()
}

fn pick(row: &Row, columns: &[usize]) -> Row {
    columns.iter().map(|column| row[*column].clone()).collect()
}
