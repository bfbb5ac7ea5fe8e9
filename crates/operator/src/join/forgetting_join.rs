//! A join of any kind under Flink's time to live: each row is forgotten so long after it was last written, in processing time, and nothing
//! is retracted then.
//!
//! A row of a preserved side remembers how many of its copies count as matched, whether or not their partners are still there, so each
//! match writes it. The retraction of a forgotten row goes by [`ForgottenRows`]. Such a retraction is *inferred*, as the results
//! of the row are unknown. An epoch first forgets rows, then joins the retractions of forgotten ones, and then all other changes.
//!
//! State: the distinct rows of each input, in the order of their keys. A delta has the newest entry of each row that changed; one without
//! copies removes the row.

#[doc(hidden)]
pub mod merged_entries;

use super::window_join::TABLES;
use crate::event_time::event_times;
use crate::forgetting::{forget_at_field, with_renewals};
use crate::results::push_sliced;
use crate::rows::FastSet;
use crate::rows::change_order::ChangeOrder;
use crate::rows::stamped::StampedCoder;
use arrow::array::{ArrayRef, AsArray, BooleanArray, Int64Array, TimestampMicrosecondArray, new_null_array};
use arrow::datatypes::{DataType, Field, Fields, Int64Type, Schema, SchemaRef};
use highwater_core::batch::changes::{added, consolidated, present_rows, weights, with_unit_weights};
use highwater_core::batch::coder::Coder;
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, take_rows, with_types, with_weight};
use highwater_core::error::Result;
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::{Expiry, ForgottenRows, JoinKind, JoinStep};
use std::collections::btree_map::Range;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// A row in Arrow's row format. It begins with the columns of its key.
type Row = Arc<[u8]>;

/// The state of a distinct row.
#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    copies: i64,
    /// The copies that count as matched.
    matched: i64,
    /// The matching rows of the other input that were not retracted, forgotten ones included. It [may be negative](ForgottenRows::counts_below_zero).
    partners: i64,
    /// The processing time at which the row is forgotten.
    due: Micros,
}

/// The properties of one input.
pub struct JoinInput<'a> {
    /// The input's columns, without the weight.
    pub schema: &'a Schema,
    /// The columns in which a retraction may differ from its row.
    pub stamps: Vec<usize>,
    /// The key by which additions are applied as upserts. Set if a TTL upstream may swallow the retraction of a key's previous row.
    pub unique_key: Option<Vec<usize>>,
    /// Time to live of its rows in microseconds. None: for ever.
    pub ttl: Option<Micros>,
    /// The order in which its changes are applied.
    pub order: ChangeOrder,
}

/// The rows of one input.
struct Side {
    /// The columns of the input, and the weight.
    changes: SchemaRef,
    /// The columns of its table in a delta: those of the input, and of an [`Entry`].
    table: SchemaRef,
    keys: Coder,
    coder: StampedCoder,
    /// Encodes the join key and the [unique key](JoinInput::unique_key), which together are a prefix of the encoded row.
    unique: Option<Coder>,
    ttl: Option<Micros>,
    order: ChangeOrder,
    /// Input changes that are buffered until the current epoch is complete.
    arrived: Vec<Batch>,
    rows: BTreeMap<Row, Entry>,
    /// Rows that changed since the last delta; None if the pipeline takes no deltas.
    unsaved: Option<BTreeSet<Row>>,
    /// Changes of the results that have a row of this input alone: the row, whether it is matched, and the weight.
    alone: Vec<(Row, bool, i64)>,
}

/// The join operator.
pub struct ForgettingJoin {
    spec: Arc<JoinStep>,
    /// The output's columns and the weight.
    schema: SchemaRef,
    is_updating: bool,
    /// True if results that are retracted and added again are emitted, too.
    repeats: bool,
    forgotten_rows: ForgottenRows,
    sides: [Side; 2],
    /// Encodes results, which may have the stamps of their inputs.
    output: StampedCoder,
    /// The changes of the output in the open epoch.
    results: Vec<Batch>,
    now: Micros,
    /// No row is due before this time.
    next_due: Micros,
}

/// Two rows with equal keys.
struct Pair {
    /// The index of the changed row among those that are being joined.
    change: usize,
    partner: Row,
    partner_copies: i64,
}

impl Side {
    fn new(input: JoinInput, keys: &[usize]) -> Result<Self> {
        let JoinInput { schema: input, stamps, unique_key, ttl, order } = input;
        let unique_key = unique_key.filter(|_| stamps.is_empty());
        let further = unique_key.iter().flatten().filter(|column| !keys.contains(column));
        let prefix: Vec<usize> = keys.iter().chain(further).copied().collect();
        let counts = ["copies", "matched", "partners"].map(|name| Arc::new(Field::new(name, DataType::Int64, false)));
        let table: Fields = input.fields().iter().cloned().chain(counts).chain([forget_at_field()]).collect();
        Ok(Side {
            changes: with_weight(input),
            table: Arc::new(Schema::new(table)),
            keys: Coder::new(input, keys.to_vec())?,
            coder: StampedCoder::new(input, &prefix, &stamps)?,
            unique: unique_key.map(|_| Coder::new(input, prefix)).transpose()?,
            ttl,
            order,
            arrived: Vec::new(),
            rows: BTreeMap::new(),
            unsaved: None,
            alone: Vec::new(),
        })
    }

    fn width(&self) -> usize {
        self.changes.fields().len() - 1
    }

    /// The columns of `rows`, in the order of the input.
    fn decode<'a>(&self, rows: impl Iterator<Item = &'a Row>) -> Result<Vec<ArrayRef>> {
        self.coder.rows.decode_in_schema_order(rows.map(|row| &**row))
    }

    fn get(&self, row: &[u8]) -> Entry {
        self.rows.get(row).copied().unwrap_or_default()
    }

    /// The rows from the encoded row or prefix `first` on.
    fn rows_from(&self, first: &[u8]) -> Range<'_, Row, Entry> {
        self.rows.range::<[u8], _>((Bound::Included(first), Bound::Unbounded))
    }

    /// Retractions of the stored rows whose unique key gets a new row by `changes`, and which these do not retract.
    fn replaced_rows(&self, changes: &[Batch]) -> Result<Option<Batch>> {
        let Some(unique) = &self.unique else { return Ok(None) };
        let net = consolidated(changes, &self.changes)?;
        let (rows, keys, weights) = (self.coder.rows.encode(&net)?, unique.encode(&net)?, weights(&net));
        let retracted: FastSet<&[u8]> =
            (0..weights.len()).filter(|row| weights[*row] < 0).map(|row| rows.row(row)).collect();
        let mut replaced = BTreeMap::new();
        for key in (0..weights.len()).filter(|row| weights[*row] > 0).map(|row| keys.row(row)) {
            let stored = self.rows_from(key).take_while(|(row, _)| row.starts_with(key));
            replaced.extend(
                stored.filter(|(row, _)| !retracted.contains(&***row)).map(|(row, entry)| (row, -entry.copies)),
            );
        }
        if replaced.is_empty() {
            return Ok(None);
        }
        let mut columns = self.decode(replaced.keys().copied())?;
        columns.push(Arc::new(replaced.values().copied().collect::<Int64Array>()));
        batch_of(Arc::clone(&self.changes), with_types(&columns, &self.changes)?, replaced.len()).map(Some)
    }

    /// Gives the expiry time and the partner count of `newest` to all rows with these `values`. They differ only in their stamps, and so
    /// count as copies of one row.
    fn update_equal_rows(&mut self, values: &[u8], newest: Entry) {
        let shared = (newest.due, newest.partners);
        let rows = self.rows.range_mut::<[u8], _>((Bound::Included(values), Bound::Unbounded));
        for (row, entry) in
            rows.take_while(|(row, entry)| row.starts_with(values) && (entry.due, entry.partners) != shared)
        {
            (entry.due, entry.partners) = shared;
            if let Some(unsaved) = &mut self.unsaved {
                unsaved.insert(Arc::clone(row));
            }
        }
    }

    fn put(&mut self, row: Row, entry: Entry) {
        if entry.copies > 0 {
            self.rows.insert(row, entry);
        } else {
            self.rows.remove(&row);
        }
    }

    /// Replaces the entry of `row`, and notes what that changes in the results of input `side` alone.
    fn update(&mut self, row: &Row, after: Entry, kind: JoinKind, side: usize) {
        let before = self.get(row);
        let matched = after.matched - before.matched;
        let unmatched = after.copies - before.copies - matched;
        if matched != 0 && gives_matched(kind, side) {
            self.alone.push((Arc::clone(row), true, matched));
        }
        if unmatched != 0 && kind.gives_unmatched(side) {
            self.alone.push((Arc::clone(row), false, unmatched));
        }
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.insert(Arc::clone(row));
        }
        self.put(Arc::clone(row), after);
    }

    fn table_of(&self, name: &str, rows: &[&Row]) -> Result<Option<Table>> {
        if rows.is_empty() {
            return Ok(None);
        }
        let entries: Vec<Entry> = rows.iter().map(|row| self.get(row)).collect();
        let counts = |count: fn(&Entry) -> i64| Arc::new(entries.iter().map(count).collect::<Int64Array>()) as ArrayRef;
        let mut columns = self.decode(rows.iter().copied())?;
        columns.extend([counts(|entry| entry.copies), counts(|entry| entry.matched), counts(|entry| entry.partners)]);
        columns.push(Arc::new(TimestampMicrosecondArray::from_iter_values(entries.iter().map(|entry| entry.due))));
        let table = batch_of(Arc::clone(&self.table), with_types(&columns, &self.table)?, rows.len())?;
        Ok(Some(Table::new(name, table, self.keys.columns().to_vec())))
    }
}

/// True if the matched rows of input `side` are results by themselves.
fn gives_matched(kind: JoinKind, side: usize) -> bool {
    side == 0 && matches!(kind, JoinKind::Semi | JoinKind::Mark | JoinKind::Common)
}

impl Entry {
    /// The entry after `weight` more copies of its row, which matches `partners` rows of the other input now.
    fn with_copies(self, weight: i64, partners: i64, due: Micros, kind: JoinKind) -> Entry {
        let copies = self.copies + weight;
        let is_counted_anew = self.copies == 0 || (weight > 0 && !kind.is_multiset());
        let partners = if is_counted_anew { partners } else { self.partners };
        let matched = match partners {
            _ if kind.is_multiset() => partners,
            ..=0 => self.matched,
            _ => self.matched + weight,
        };
        Entry { copies, matched: matched.clamp(0, copies), partners, due }
    }

    /// The entry after `weight` more matching rows of the other input.
    fn with_partners(self, weight: i64, kind: JoinKind, forgotten_rows: ForgottenRows) -> Entry {
        let least = if forgotten_rows.counts_below_zero(kind) { i64::MIN } else { 0 };
        let partners = (self.partners + weight).max(least);
        let matched = match (self.partners, partners) {
            _ if kind.is_multiset() => partners.min(self.copies),
            (_, 1..) => self.copies,
            (1.., _) => 0,
            _ => self.matched,
        };
        Entry { matched, partners, ..self }
    }
}

impl ForgettingJoin {
    /// Makes the operator of `spec`. The output has the columns of `schema`, among them the `stamps`, followed by a weight if it `is_updating`.
    pub fn new(
        spec: Arc<JoinStep>,
        [left, right]: [JoinInput; 2],
        schema: &Schema,
        stamps: &[usize],
        is_updating: bool,
    ) -> Result<Self> {
        Ok(ForgettingJoin {
            sides: [Side::new(left, &spec.sides[0].keys)?, Side::new(right, &spec.sides[1].keys)?],
            schema: with_weight(schema),
            is_updating,
            output: StampedCoder::new(schema, &[], stamps)?,
            repeats: false,
            forgotten_rows: ForgottenRows::Ignored,
            results: Vec::new(),
            now: Micros::MIN,
            next_due: Micros::MAX,
            spec,
        })
    }

    /// The operator that, if it `repeats`, passes on updates that change nothing: they renew or restore the row downstream.
    pub fn with_repeats(self, repeats: bool) -> Self {
        ForgettingJoin { repeats, ..self }
    }

    /// Sets how the join handles the retraction of a row whose state has expired.
    pub fn with_forgotten_rows(self, forgotten_rows: ForgottenRows) -> Self {
        ForgettingJoin { forgotten_rows, ..self }
    }

    /// The changes of input `side` in `epoch`: the retractions of forgotten rows, and the other changes as parts to be applied in order.
    fn take_changes(&mut self, side: usize, epoch: Epoch) -> Result<(Option<Batch>, Vec<Batch>)> {
        let mut arrived = std::mem::take(&mut self.sides[side].arrived);
        if arrived.is_empty() {
            return Ok((None, Vec::new()));
        }
        let own = &self.sides[side];
        arrived.extend(own.replaced_rows(&arrived)?);
        let stored_from = |first: &[u8]| own.rows_from(first).map(|(row, entry)| (&**row, entry.copies));
        let parts = own.order.arrange(&arrived, &own.changes)?;
        let mut parts = own.coder.match_retractions(epoch, parts, stored_from)?;
        let (rows, weights) = (own.coder.rows.encode(&parts[0])?, weights(&parts[0]));
        let is_forgotten = |row: &u32| weights[*row as usize] < 0 && own.get(rows.row(*row as usize)).copies == 0;
        let (forgotten, others): (Vec<u32>, Vec<u32>) = (0..weights.len() as u32).partition(is_forgotten);
        // for a semi join's row a new partner is the only hint that it may have been emitted
        if forgotten.is_empty() || (side == 0 && self.spec.kind == JoinKind::Semi) {
            return Ok((None, parts));
        }
        let forgotten = take_rows(&parts[0], forgotten)?;
        parts[0] = take_rows(&parts[0], others)?;
        Ok((Some(forgotten), parts))
    }

    /// Puts the expired left rows that this epoch retracts back into state, so that retractions of expired right rows match them. Otherwise
    /// an inner join would never retract a result whose two rows have both expired.
    fn restore_expired_left_rows(&mut self, forgotten: &Batch) -> Result<()> {
        if self.spec.kind != JoinKind::Inner || self.forgotten_rows == ForgottenRows::Ignored {
            return Ok(());
        }
        let own = &mut self.sides[0];
        let rows = own.coder.rows.encode(forgotten)?;
        for (row, weight) in weights(forgotten).iter().enumerate() {
            own.put(rows.row(row).into(), Entry { copies: -weight, ..Entry::default() });
        }
        Ok(())
    }

    /// Joins consolidated `changes` of input `side` with the rows of the other, and stores them.
    fn join_changes(&mut self, side: usize, changes: &Batch) -> Result<()> {
        let own = &self.sides[side];
        let (encoded, keys) = (own.coder.rows.encode(changes)?, own.keys.encode(changes)?);
        let rows: Vec<Row> = (0..changes.num_rows()).map(|row| encoded.row(row).into()).collect();
        let forgotten_rows = self.forgotten_rows;
        let infers_results = forgotten_rows != ForgottenRows::Ignored;
        let with_effect = |(row, weight): (&Row, &i64)| match own.get(row).copies {
            0 if infers_results => *weight,
            copies => (*weight).max(-copies),
        };
        let applied: Vec<i64> = rows.iter().zip(weights(changes)).map(with_effect).collect();
        let key_columns: Vec<ArrayRef> =
            own.keys.columns().iter().map(|key| Arc::clone(changes.column(*key))).collect();
        let nulls = nulls_in(&key_columns).filter(|_| !self.spec.nulls_equal);
        let mut partners = vec![0; rows.len()];
        let mut pairs = Vec::new();
        for change in 0..rows.len() {
            if applied[change] != 0 && nulls.as_ref().is_none_or(|nulls| nulls.is_valid(change)) {
                let key = keys.row(change);
                let of_key = self.sides[1 - side].rows_from(key).take_while(|(row, _)| row.starts_with(key));
                let pair = |(row, entry): (&Row, &Entry)| Pair {
                    change,
                    partner: Arc::clone(row),
                    partner_copies: entry.copies,
                };
                pairs.extend(of_key.map(pair));
            }
            if pairs.len() >= BATCH_ROWS || change + 1 == rows.len() {
                for pair in self.match_pairs(side, &rows, &applied, std::mem::take(&mut pairs))? {
                    partners[pair.change] += pair.partner_copies;
                }
            }
        }
        let (own, kind) = (&mut self.sides[side], self.spec.kind);
        let due = Expiry::forget_at(self.now, own.ttl);
        self.next_due = self.next_due.min(due);
        let values = own.coder.values.as_ref().map(|coder| coder.encode(changes)).transpose()?;
        for change in (0..rows.len()).filter(|change| applied[*change] != 0) {
            let is_forgotten = applied[change] < 0 && own.get(&rows[change]).copies == 0;
            if is_forgotten {
                // a forgotten row is taken to have had the partners that it has now
                own.put(
                    Arc::clone(&rows[change]),
                    Entry::default().with_copies(-applied[change], partners[change], due, kind),
                );
            }
            let before = own.get(&rows[change]);
            let entry = before.with_copies(applied[change], partners[change], due, kind);
            if let Some(values) = &values {
                own.update_equal_rows(values.row(change), entry);
            }
            let has_lost_partners = entry.matched < before.matched && partners[change] == 0 && !kind.is_multiset();
            if has_lost_partners && (forgotten_rows.keeps_matched_results(kind) || infers_results) {
                // the matching rows have expired, so the row is retracted as an unmatched one, as in Flink
                own.put(Arc::clone(&rows[change]), Entry { matched: entry.matched, ..before });
            }
            let has_uncounted_partners = applied[change] < 0 && before.partners <= 0 && partners[change] > 0;
            if has_uncounted_partners && forgotten_rows.counts_below_zero(kind) {
                // Flink goes by the partners that are there, so it retracts the row as a matched one
                own.put(Arc::clone(&rows[change]), Entry { matched: entry.matched - applied[change], ..before });
            }
            own.update(&rows[change], entry, kind, side);
            let may_be_unmatched = is_forgotten && partners[change] > 0 && kind.gives_unmatched(side);
            if may_be_unmatched && forgotten_rows == ForgottenRows::RetractedWithUnmatched {
                own.alone.push((Arc::clone(&rows[change]), false, applied[change]));
            }
        }
        Ok(())
    }

    /// Returns the `pairs` that meet the condition, adds them to the results, and counts them in the entries of their partners. `rows` are the
    /// changed rows of input `side`, with the weights `applied`.
    fn match_pairs(&mut self, side: usize, rows: &[Row], applied: &[i64], mut pairs: Vec<Pair>) -> Result<Vec<Pair>> {
        let (kind, other) = (self.spec.kind, 1 - side);
        let counts_partners = kind.gives_unmatched(other) || gives_matched(kind, other);
        if let Some(condition) = self.spec.condition.as_ref().filter(|_| !pairs.is_empty()) {
            let columns = self.decode_pairs(side, rows, &pairs)?;
            let read: Vec<_> = condition.reads.iter().map(|(of, column)| Arc::clone(&columns[*of][*column])).collect();
            let read = batch_of(Arc::clone(&condition.schema), with_types(&read, &condition.schema)?, pairs.len())?;
            let holds = condition.expr.holds(&read)?;
            pairs = pairs.into_iter().zip(&holds).filter_map(|(pair, holds)| holds.then_some(pair)).collect();
        }
        let (own, partners) = (&self.sides[side], &self.sides[other]);
        let is_inferred = |pair: &Pair| applied[pair.change] < 0 && own.get(&rows[pair.change]).copies == 0;
        // a row without partners came after the retracted one was forgotten
        let needs_partners = counts_partners && !self.forgotten_rows.counts_below_zero(kind);
        let never_matched =
            |pair: &mut Pair| needs_partners && is_inferred(pair) && partners.get(&pair.partner).partners <= 0;
        let only_renewed: Vec<Pair> = pairs.extract_if(.., never_matched).collect();
        if kind.gives_pairs() && !pairs.is_empty() {
            let [left, right] = self.decode_pairs(side, rows, &pairs)?;
            let weights = pairs.iter().map(|pair| applied[pair.change] * pair.partner_copies).collect();
            self.add_results([Some(left), Some(right)], None, weights)?;
        }
        if counts_partners {
            let partners = &mut self.sides[other];
            let due = Expiry::forget_at(self.now, partners.ttl);
            self.next_due = self.next_due.min(due);
            for pair in &pairs {
                let entry = partners.get(&pair.partner).with_partners(applied[pair.change], kind, self.forgotten_rows);
                partners.update(&pair.partner, Entry { due, ..entry }, kind, other);
            }
            for pair in &only_renewed {
                partners.update(&pair.partner, Entry { due, ..partners.get(&pair.partner) }, kind, other);
            }
        }
        Ok(pairs)
    }

    /// The columns that each input has in `pairs`.
    fn decode_pairs(&self, side: usize, rows: &[Row], pairs: &[Pair]) -> Result<[Vec<ArrayRef>; 2]> {
        let own = self.sides[side].decode(pairs.iter().map(|pair| &rows[pair.change]))?;
        let partners = self.sides[1 - side].decode(pairs.iter().map(|pair| &pair.partner))?;
        Ok(if side == 0 { [own, partners] } else { [partners, own] })
    }

    /// Adds results with these columns of the `inputs`, or NULL where an input has none.
    fn add_results(
        &mut self,
        inputs: [Option<Vec<ArrayRef>>; 2],
        marks: Option<ArrayRef>,
        weights: Int64Array,
    ) -> Result<()> {
        let rows = weights.len();
        let mut columns = Vec::new();
        for (side, input) in inputs.iter().enumerate() {
            columns.extend(self.spec.sides[side].output.iter().map(|column| match input {
                Some(input) => Arc::clone(&input[*column]),
                None => new_null_array(self.sides[side].changes.field(*column).data_type(), rows),
            }));
        }
        columns.extend(marks);
        columns.push(Arc::new(weights));
        self.results.push(batch_of(Arc::clone(&self.schema), with_types(&columns, &self.schema)?, rows)?);
        Ok(())
    }

    /// Adds the results that have a row of input `side` alone.
    fn add_single_rows(&mut self, side: usize) -> Result<()> {
        let alone = std::mem::take(&mut self.sides[side].alone);
        if alone.is_empty() {
            return Ok(());
        }
        let mut inputs = [None, None];
        inputs[side] = Some(self.sides[side].decode(alone.iter().map(|(row, ..)| row))?);
        let marks =
            || Arc::new(alone.iter().map(|(_, matched, _)| Some(*matched)).collect::<BooleanArray>()) as ArrayRef;
        let marks = (self.spec.kind == JoinKind::Mark).then(marks);
        self.add_results(inputs, marks, alone.iter().map(|(.., weight)| *weight).collect())
    }

    /// Forgets the rows that are due.
    fn sweep(&mut self) {
        for side in &mut self.sides {
            let forgotten = side.rows.extract_if(.., |_, entry| entry.due <= self.now).map(|(row, _)| row);
            match &mut side.unsaved {
                Some(unsaved) => unsaved.extend(forgotten),
                None => forgotten.for_each(drop),
            }
        }
        let entries = self.sides.iter().flat_map(|side| side.rows.values());
        self.next_due = entries.map(|entry| entry.due).min().unwrap_or(Micros::MAX);
    }
}

impl MultiInputOperator for ForgettingJoin {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        let side = &mut self.sides[port];
        let has_weights = batch.num_columns() > side.width();
        side.arrived.push(if has_weights { batch } else { added(&batch, &side.changes)? });
        Ok(())
    }

    fn on_clock(&mut self, now: Micros) {
        self.now = now;
    }

    fn on_epoch(&mut self, epoch: Epoch, _: Watermark, out: &mut Output) -> Result<()> {
        if self.next_due <= self.now {
            self.sweep();
        }
        // the second input first: in a left join most rows then find their partners at once
        let (right, left) = (self.take_changes(1, epoch)?, self.take_changes(0, epoch)?);
        if let (Some(forgotten), Some(_)) = (&left.0, &right.0) {
            self.restore_expired_left_rows(forgotten)?;
        }
        let changes = [(1, right), (0, left)];
        // a forgotten row cannot have matched the rows of this epoch
        for (side, (forgotten, _)) in &changes {
            forgotten.iter().try_for_each(|retractions| self.join_changes(*side, retractions))?;
        }
        for (side, (_, parts)) in &changes {
            parts.iter().try_for_each(|changes| self.join_changes(*side, changes))?;
        }
        (0..2).try_for_each(|side| self.add_single_rows(side))?;
        let results = std::mem::take(&mut self.results);
        if !self.is_updating {
            results.iter().try_for_each(|rows| present_rows(rows).map(|rows| push_sliced(rows, out)))?;
        } else if !results.is_empty() {
            let parts = if self.repeats {
                self.output.mark_trailing(with_renewals(&results, &self.schema)?, &results)?
            } else {
                vec![consolidated(&results, &self.schema)?]
            };
            parts.into_iter().try_for_each(|changes| with_unit_weights(changes).map(|rows| push_sliced(rows, out)))?;
        }
        Ok(())
    }

    fn track(&mut self) {
        for side in &mut self.sides {
            side.unsaved.get_or_insert_default();
        }
    }

    fn delta(&mut self) -> Result<Delta> {
        let mut delta = Delta::new();
        for (side, name) in self.sides.iter_mut().zip(TABLES) {
            let unsaved = side.unsaved.as_mut().map(std::mem::take).unwrap_or_default();
            delta.extend(side.table_of(name, &unsaved.iter().collect::<Vec<_>>())?);
        }
        Ok(delta)
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        for table in saved {
            let port = usize::from(table.name != TABLES[0]);
            let side = &mut self.sides[port];
            let rows = table.into_rows(TABLES[port], &side.table)?;
            let encoded = side.coder.rows.encode(&rows)?;
            let [copies, matched, partners] =
                [0, 1, 2].map(|n| rows.column(side.width() + n).as_primitive::<Int64Type>().values().clone());
            for (n, &due) in event_times(rows.column(rows.num_columns() - 1))?.iter().enumerate() {
                side.put(
                    encoded.row(n).into(),
                    Entry { copies: copies[n], matched: matched[n], partners: partners[n], due },
                );
                self.next_due = self.next_due.min(due);
            }
        }
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        let table =
            |(side, name): (&Side, &str)| side.table_of(name, &side.rows.keys().collect::<Vec<_>>()).transpose();
        self.sides.iter().zip(TABLES).filter_map(table).collect()
    }

    fn state_bytes(&self) -> usize {
        // one row stands for all, so that measuring does not walk over them; the nodes of a tree are about half full
        let row_bytes =
            |side: &Side| side.rows.keys().next().map_or(0, |row| row.len()) + 2 * size_of::<(Row, Entry)>();
        self.sides.iter().map(|side| side.rows.len() * row_bytes(side)).sum()
    }
}
