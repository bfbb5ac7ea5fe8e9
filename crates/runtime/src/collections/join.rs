//! Joins of collections.
//!
//! Pairs come from differential's join of two arrangements. Outer, semi and anti joins are derived from it. Rows with a partner
//! are those whose key the other side has; with a condition beyond the keys, they are the distinct rows in pairs. Rows without
//! a partner are all others. So a change costs only as much as the partners it has, and the result is exact at every epoch.

use super::cold::{Cold, Evictable, Tiered};
use super::edge::Output;
use super::layout::{Indexed, KeyOnly, KeyOnlyBatch, KeyOnlyBuilder, KeyedBatch, by_self, refill, spread};
use super::slab::Slice;
use super::sorting::{Encoded, EncodedBuilder};
use super::{Collected, Row, Split, tactics};
use crate::steps::Site;
use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use differential_dataflow::consolidation::ConsolidatingContainerBuilder;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::operators::cursor::join::CursorTactic as CursorJoin;
use differential_dataflow::operators::cursor::reduce::CursorTactic as CursorReduce;
use differential_dataflow::trace::{Cursor, Navigable};
use differential_dataflow::{AsCollection, Data};
use highwater_core::batch::batch_of;
use highwater_core::batch::coder::Coder;
use highwater_core::error::Result;
use highwater_core::time::Epoch;
use highwater_plan::expr::Expr;
use highwater_plan::{JoinKind, JoinStep};
use std::sync::Arc;
use timely::container::PushInto;
use timely::dataflow::Stream;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::progress::Timestamp;

/// A join, and the layout of its encoded rows: the first input's key and other columns, then the second's.
pub struct Shape {
    kind: JoinKind,
    condition: Option<Condition>,
    splits: [Split; 2],
    schemas: [SchemaRef; 2],
    /// The output columns of each side.
    outputs: [Vec<usize>; 2],
    /// For each side, an encoded row of NULLs.
    nulls: [Row; 2],
    /// The values of the column that a mark join appends, encoded: true for a row that is in a pair, and false.
    marks: [Row; 2],
    site: Site,
}

struct Condition {
    holds: Expr,
    schema: SchemaRef,
    /// For each column that the condition reads: the side, and the column's place in that side's encoded rows.
    reads: Vec<(usize, usize)>,
    coders: [Coder; 2],
}

impl Shape {
    /// The join `spec` of inputs with the columns of `schemas`.
    pub fn new(spec: &JoinStep, schemas: &[SchemaRef; 2], site: Site) -> Result<Self> {
        let split = |side: usize| Split::new(&schemas[side], &spec.sides[side].keys);
        let splits = [split(0)?, split(1)?];
        let condition = match &spec.condition {
            None => None,
            Some(condition) => {
                let places = [splits[0].places(), splits[1].places()];
                Some(Condition {
                    holds: condition.expr.clone(),
                    schema: Arc::clone(&condition.schema),
                    reads: condition.reads.iter().map(|(side, column)| (*side, places[*side][*column])).collect(),
                    coders: [whole(&schemas[0], &splits[0])?, whole(&schemas[1], &splits[1])?],
                })
            }
        };
        let nulls =
            [whole(&schemas[0], &splits[0])?.nulls(&schemas[0])?, whole(&schemas[1], &splits[1])?.nulls(&schemas[1])?];
        let outputs = [spec.sides[0].output.clone(), spec.sides[1].output.clone()];
        let mark = Coder::new(&Schema::new(vec![mark()]), vec![0])?;
        let both: ArrayRef = Arc::new(BooleanArray::from(vec![true, false]));
        let both = mark.encode_each(&batch_of(Arc::new(Schema::new(vec![self::mark()])), vec![both], 2)?)?;
        let [yes, no] = <[Row; 2]>::try_from(both).expect("two rows have been encoded");
        Ok(Shape {
            kind: spec.kind,
            condition,
            splits,
            schemas: schemas.clone(),
            outputs,
            nulls,
            marks: [yes, no],
            site,
        })
    }

    /// True if the join gives all pairs of rows with the same key, and nothing else.
    pub fn is_plain_equijoin(&self) -> bool {
        self.kind == JoinKind::Inner && self.condition.is_none()
    }

    /// Decoder for the rows of [`join`], with the order of their columns.
    pub fn output(&self) -> Result<Output> {
        let mut types = Vec::new();
        let mut places = Vec::new();
        let sides = if self.kind.gives_pairs() { 2 } else { 1 };
        for side in 0..sides {
            let (split, first) = (&self.splits[side], types.len());
            // INTERSECT ALL and EXCEPT ALL compare whole rows, so all columns are in the key
            let rest: &[usize] = if self.kind.is_multiset() { &[] } else { split.rest.columns() };
            let columns = split.key.columns().iter().chain(rest);
            types.extend(columns.map(|column| Arc::clone(&self.schemas[side].fields()[*column])));
            let of_side = split.places();
            places.extend(self.outputs[side].iter().map(|column| first + of_side[*column]));
        }
        if self.kind == JoinKind::Mark {
            places.push(types.len());
            types.push(Arc::new(mark()));
        }
        let all = (0..types.len()).collect();
        Ok(Output { coder: Coder::new(&Schema::new(types), all)?, places })
    }
}

/// The column that a mark join appends.
fn mark() -> Field {
    Field::new("mark", DataType::Boolean, false)
}

/// A coder for all columns of a side, those of the key first.
fn whole(schema: &SchemaRef, split: &Split) -> Result<Coder> {
    Coder::new(schema, split.key.columns().iter().chain(split.rest.columns()).copied().collect())
}

/// The key without the mark for NULLs with which it begins in arrangements; rows have no such mark.
fn unmarked(key: Slice<'_>) -> &[u8] {
    &key.0[1..]
}

fn row(parts: &[&[u8]]) -> Row {
    parts.concat().into_boxed_slice()
}

/// All pairs of rows with the same key. This is the result of a join that [gives nothing else](Shape::gives_all_pairs).
pub fn pairs<'scope>(
    site: &Site,
    left: Indexed<'scope, Epoch>,
    right: Indexed<'scope, Epoch>,
) -> Stream<'scope, Epoch, Encoded> {
    let control = Arc::clone(&site.local.control);
    let pair = move |key: Slice, l: Slice, r: Slice, epoch, a: &i64, b: &i64, pairs: &mut EncodedBuilder| {
        // all pairs of a key are made in one call
        control.unwind_if_failed();
        let key = unmarked(key);
        pairs.push(&[key, &l, key, &r], epoch, a * b);
    };
    tactics::join(left, right, CursorJoin::<KeyedBatch<Epoch>, KeyedBatch<Epoch>, _, EncodedBuilder>::new(pair))
}

/// The non-key columns of a row in a batch of type `B`.
type Rest<'a, B> = <<B as Navigable>::Cursor as Cursor>::Val<'a>;

/// The `result` of each pair of rows with the same key.
fn join_map<'scope, T: Timestamp + Lattice, L, R, D: Data>(
    site: &Site,
    left: Tiered<'scope, L>,
    right: Tiered<'scope, R>,
    result: impl Fn(Slice, Rest<L>, Rest<R>) -> D + 'static,
) -> Collected<'scope, T, D>
where
    L: Evictable<Time = T> + Navigable<Cursor: for<'a> Cursor<Key<'a> = Slice<'a>, Time = T, Diff = i64>>,
    R: Evictable<Time = T> + Navigable<Cursor: for<'a> Cursor<Key<'a> = Slice<'a>, Time = T, Diff = i64>>,
{
    type Results<D, T> = ConsolidatingContainerBuilder<Vec<(D, T, i64)>>;
    let control = Arc::clone(&site.local.control);
    let pair = move |key: Slice, l: Rest<L>, r: Rest<R>, time, a: &i64, b: &i64, results: &mut Results<D, T>| {
        control.unwind_if_failed();
        results.push_into((result(key, l, r), time, a * b));
    };
    tactics::join(left, right, CursorJoin::<L, R, _, Results<D, T>>::new(pair)).as_collection()
}

/// Arranges `rows`, which are on the worker of their key already, as state of the step at `site`.
fn arranged<'scope, T: Timestamp + Lattice>(rows: Collected<'scope, T, Row>, site: &Site) -> KeyOnly<'scope, T> {
    let arranged = by_self(rows, Pipeline, "rows");
    Cold::default().attach(&arranged, site.clone());
    arranged
}

/// The result of a join. In both inputs, the rows of a key are on the same worker.
pub fn join<'scope, T: Timestamp + Lattice + Ord>(
    shape: Shape,
    left: Indexed<'scope, T>,
    right: Indexed<'scope, T>,
) -> Collected<'scope, T, Row> {
    let Shape { kind, condition, nulls: [left_nulls, right_nulls], marks: [yes, no], site, .. } = shape;
    if kind.is_multiset() {
        return counted(kind, left, right, &site);
    }
    if kind == JoinKind::Inner && condition.is_none() {
        return join_map(&site, left, right, |key, l, r| {
            let key = unmarked(key);
            row(&[key, &l, key, &r])
        });
    }
    let whole = |indexed: &Indexed<'scope, T>| indexed.clone().as_collection(|key, rest| row(&[unmarked(key), &rest]));
    let conditional = condition.is_some();
    // `None` if the result can be derived without the pairs
    let pairs = (kind.gives_pairs() || condition.is_some()).then(|| {
        let pairs = join_map(&site, left.clone(), right.clone(), |key, l, r| {
            let key = unmarked(key);
            (row(&[key, &l]), row(&[key, &r]))
        });
        match condition {
            Some(condition) => filter(pairs, condition, site.clone()),
            None => pairs,
        }
    });
    let matched = |side: usize| -> Collected<'scope, T, Row> {
        let (own, other) = if side == 0 { (&left, &right) } else { (&right, &left) };
        match &pairs {
            Some(pairs) if conditional => {
                let rows = pairs.clone().map(move |(l, r)| if side == 0 { l } else { r });
                let in_pairs = keys_of(arranged(rows, &site), 1, Some(&site));
                join_map(&site, arranged(whole(own), &site), in_pairs, |row, _, _| Row::from(row.0))
            }
            _ => {
                let keys = keys_of(other.clone(), 1, Some(&site));
                join_map(&site, own.clone(), keys, |key, rest, _| row(&[unmarked(key), &rest]))
            }
        }
    };
    let unmatched = |side: usize| {
        let own = if side == 0 { &left } else { &right };
        whole(own).concat(matched(side).negate())
    };
    match kind {
        JoinKind::Semi => matched(0),
        JoinKind::Anti => unmatched(0),
        JoinKind::Mark => {
            let others = unmatched(0).map(move |l| row(&[&l, &no]));
            matched(0).map(move |l| row(&[&l, &yes])).concat(others)
        }
        JoinKind::Common | JoinKind::Excess => unreachable!("they are counted"),
        JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full => {
            let mut all = pairs.clone().expect("they were asked for").map(|(l, r)| row(&[&l, &r]));
            if kind.gives_unmatched(0) {
                let nulls = right_nulls;
                all = all.concat(unmatched(0).map(move |l| row(&[&l, &nulls])));
            }
            if kind.gives_unmatched(1) {
                let nulls = left_nulls;
                all = all.concat(unmatched(1).map(move |r| row(&[&nulls, &r])));
            }
            all
        }
    }
}

/// INTERSECT ALL and EXCEPT ALL: each row as often as both inputs have it, or as often as the first has it more than the
/// second.
fn counted<'scope, T: Timestamp + Lattice + Ord>(
    kind: JoinKind,
    left: Indexed<'scope, T>,
    right: Indexed<'scope, T>,
    site: &Site,
) -> Collected<'scope, T, Row> {
    let rows = |indexed: Indexed<'scope, T>| indexed.as_collection(|key, _| row(&[unmarked(key)]));
    let left = rows(left);
    let more = keys_of(arranged(left.clone().concat(rows(right).negate()), site), i64::MAX, Some(site));
    let more = more.as_collection(|row, ()| row.0.into());
    if kind == JoinKind::Common { left.concat(more.negate()) } else { more }
}

/// The distinct rows of a collection, with equal rows on any workers.
pub fn global_distinct<'scope, T: Timestamp + Lattice + Ord>(
    rows: Collected<'scope, T, Row>,
) -> Collected<'scope, T, Row> {
    keys_of(by_self(rows, spread(), "rows"), 1, None).as_collection(|row, ()| row.0.into())
}

/// Each key of an arrangement as often as its most frequent row, but at most `most` times. `site` is as for [`tactics::reduce`].
fn keys_of<'scope, T: Timestamp + Lattice, B>(
    rows: Tiered<'scope, B>,
    most: i64,
    site: Option<&Site>,
) -> KeyOnly<'scope, T>
where
    B: Evictable<Time = T> + Navigable<Cursor: for<'a> Cursor<Key<'a> = Slice<'a>, Time = T, Diff = i64>>,
{
    let count = move |_: Slice, rows: &[(Rest<B>, i64)], before: &mut Vec<((), i64)>, changes: &mut Vec<((), i64)>| {
        let now = rows.iter().map(|(_, weight)| *weight).max().unwrap_or(0).clamp(0, most);
        let change = now - before.drain(..).map(|((), weight)| weight).sum::<i64>();
        changes.extend((change != 0).then_some(((), change)));
    };
    tactics::reduce(rows, CursorReduce::<B, KeyOnlyBatch<T>, KeyOnlyBuilder<T>, _, _>::new(count, refill), site)
}

/// Keeps the pairs that meet the condition.
fn filter<'scope, T: Timestamp + Lattice + Ord>(
    pairs: Collected<'scope, T, (Row, Row)>,
    condition: Condition,
    site: Site,
) -> Collected<'scope, T, (Row, Row)> {
    let stream = pairs.inner.unary(Pipeline, "condition", move |_, _| {
        move |input, output| {
            input.for_each(|capability, updates: &mut Vec<((Row, Row), T, i64)>| {
                if let Some(keep) = site.attempt(|| condition.keep(updates.iter().map(|(pair, _, _)| pair))) {
                    let kept = updates.drain(..).zip(keep).filter(|(_, keep)| *keep);
                    output.session(&capability).give_iterator(kept.map(|(update, _)| update));
                }
            });
        }
    });
    stream.as_collection()
}

impl Condition {
    fn keep<'a>(&self, pairs: impl ExactSizeIterator<Item = &'a (Row, Row)> + Clone) -> Result<Vec<bool>> {
        let rows = pairs.len();
        let left = self.coders[0].decode(pairs.clone().map(|(row, _)| row.as_ref()))?;
        let right = self.coders[1].decode(pairs.map(|(_, row)| row.as_ref()))?;
        let column = |(side, place): &(usize, usize)| Arc::clone(&[&left, &right][*side][*place]);
        let columns: Vec<ArrayRef> = self.reads.iter().map(column).collect();
        self.holds.holds(&batch_of(Arc::clone(&self.schema), columns, rows)?)
    }
}
