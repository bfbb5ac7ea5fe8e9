//! Runs an operator whose state is on disk.
//!
//! When an epoch is complete its rows are sorted by token and cut into slices. For each slice a new operator is restored with the state
//! of the slice's keys and given the epoch, and the state that it leaves is appended to the epoch's run. So the disk is read and written in
//! order, once an epoch, and only one slice of the state is in memory.

use super::by_token::ByToken;
use super::table::{DiskTable, Header};
use super::timers::{self, Timers};
use super::tree::Tree;
use crate::process::budget::Budget;
use highwater_checkpoint::spilled::{SpilledState, SpilledTable};
use highwater_checkpoint::sstable::SsTable;
use highwater_checkpoint::store::Store;
use highwater_core::batch::Batch;
use highwater_core::error::Result;
use highwater_core::state::records::{Records, Token, TokenRange};
use highwater_core::state::{Delta, Table};
use highwater_core::time::{Epoch, Micros, Watermark};
use highwater_operator::spilling::Scheme;
use highwater_plan::operator::{MultiInputOperator, Output};
use highwater_plan::state::Access;
use std::collections::VecDeque;
use std::sync::Arc;

/// A step's operator with its state on disk.
pub struct SpilledOperator {
    scheme: Arc<Scheme>,
    budget: Arc<Budget>,
    tables: Vec<DiskTable>,
    event_timers: Timers,
    processing_timers: Timers,
    /// See [`SpilledState::due`].
    due: Option<Micros>,
    /// The watermark of the last epoch whose results have all left.
    mark: Watermark,
    /// The processing time of the last complete epoch.
    now: Micros,
    /// The rows of the open epoch, by input.
    inputs: Vec<ByToken>,
    pass: Option<Pass>,
    late_rows: u64,
}

/// The pass of a complete epoch over the token range.
struct Pass {
    epoch: Epoch,
    mark: Watermark,
    /// The keys whose timers have fired. `None` if all keys are due: then the state is read and written whole.
    fired: Option<VecDeque<Token>>,
    slice_rows: usize,
    /// The first token of the next slice; `None` after the last one.
    next: Option<Token>,
    /// A slice that has more results.
    slice: Option<Slice>,
}

/// An operator for some keys, and the records of each table that it was restored from.
struct Slice {
    operator: Box<dyn MultiInputOperator>,
    loaded: Vec<Records>,
}

impl SpilledOperator {
    /// An operator without state, whose last epoch ended at `mark`.
    pub fn new(scheme: &Arc<Scheme>, budget: &Arc<Budget>, mark: Watermark) -> Self {
        SpilledOperator {
            scheme: Arc::clone(scheme),
            budget: Arc::clone(budget),
            tables: Vec::new(),
            event_timers: Timers::new(budget),
            processing_timers: Timers::new(budget),
            due: None,
            mark,
            now: Micros::MIN,
            inputs: Default::default(),
            pass: None,
            late_rows: 0,
        }
    }

    /// Opens the runs of a checkpoint for the tokens in `own`.
    pub fn open(&mut self, store: &Store, stored: &SpilledState, own: TokenRange) -> Result<()> {
        self.due = self.due.into_iter().chain(stored.due).min();
        stored.tables.iter().try_for_each(|table| match table.name.as_str() {
            // timers are sorted by time, so those of other workers' keys come along; they find no state
            timers::EVENT_TIME => self.event_timers.tree.restore(store, &table.runs, TokenRange::ALL),
            timers::PROCESSING_TIME => self.processing_timers.tree.restore(store, &table.runs, TokenRange::ALL),
            _ => self.table(Header::parse(table)?)?.tree.restore(store, &table.runs, own),
        })
    }

    /// The time at which all keys are due and the runs, for a checkpoint.
    pub fn runs(&self) -> (Option<Micros>, Vec<SpilledTable<Arc<SsTable>>>) {
        let timers = [(timers::EVENT_TIME, &self.event_timers), (timers::PROCESSING_TIME, &self.processing_timers)];
        let timers = timers.map(|(name, timers)| SpilledTable::opaque(name, timers.tree.snapshot()));
        let tables = self.tables.iter().map(DiskTable::snapshot).chain(timers);
        (self.due, tables.filter(|table| !table.runs.is_empty()).collect())
    }

    /// Size of the state on disk, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        self.trees().map(|tree| tree.runs().bytes()).sum()
    }

    /// Estimated size of the state of one key, in bytes.
    pub fn key_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.tree.runs().bytes_per_token()).sum()
    }

    /// Takes over the `snapshot` of an operator in memory.
    pub fn take_over(&mut self, snapshot: Delta) -> Result<()> {
        self.by_slices(snapshot, |spilled, slice, _| spilled.write(&slice, &[], spilled.mark))
    }

    /// An operator in memory with the restored state of the tokens in `range`.
    pub fn restored_part(&self, range: TokenRange) -> Result<Box<dyn MultiInputOperator>> {
        let mut operator = self.restored_from(&self.scan(range)?)?;
        operator.restored(self.mark)?;
        Ok(operator)
    }

    /// The state of the tokens in `range`, with the columns that the operator has now.
    pub fn snapshot_of(&self, range: TokenRange) -> Result<Delta> {
        self.restored_from(&self.scan(range)?)?.snapshot()
    }

    fn trees(&self) -> impl Iterator<Item = &Tree> {
        self.tables.iter().map(|table| &table.tree).chain([&self.event_timers.tree, &self.processing_timers.tree])
    }

    /// The table with this `header`, which is added if there is none.
    fn table(&mut self, header: Header) -> Result<&mut DiskTable> {
        let at = self.tables.iter().position(|table| table.codec.header == header).unwrap_or(self.tables.len());
        if at == self.tables.len() {
            self.tables.push(DiskTable::new(header, &self.scheme, &self.budget)?);
        }
        Ok(&mut self.tables[at])
    }

    fn scan(&self, range: TokenRange) -> Result<Vec<Records>> {
        self.tables.iter().map(|table| Ok(table.tree.runs().scan(range)?.without_tombstones())).collect()
    }

    /// The records that each table has of the tokens that `wanted` gives for its name, in any order.
    fn lookup(&self, wanted: impl Fn(&str) -> Vec<Token>) -> Result<Vec<Records>> {
        let of_table = |table: &DiskTable| {
            let mut tokens = wanted(&table.codec.header.name);
            tokens.sort();
            tokens.dedup();
            table.tree.runs().lookup(&tokens)
        };
        self.tables.iter().map(of_table).collect()
    }

    fn decode(&self, loaded: &[Records]) -> Result<Delta> {
        self.tables.iter().zip(loaded).filter_map(|(table, records)| table.codec.decode(records).transpose()).collect()
    }

    fn restored_from(&self, loaded: &[Records]) -> Result<Box<dyn MultiInputOperator>> {
        let mut operator = self.scheme.operator()?;
        operator.restore(self.decode(loaded)?)?;
        Ok(operator)
    }

    /// Appends the `state` of a slice to the open runs, in the place of the records that were `loaded` for it. `mark` is the
    /// watermark that the slice has reached.
    fn write(&mut self, state: &[Table], loaded: &[Records], mark: Watermark) -> Result<()> {
        for table in state.iter().filter(|table| table.rows.num_rows() > 0) {
            self.table(Header::of(table))?;
            self.event_timers.set(self.scheme.event_timers(table, mark)?)?;
            self.processing_timers.set(self.scheme.processing_timers(table, self.now)?)?;
            self.due = self.due.into_iter().chain(self.scheme.all_due(table)?).min();
        }
        for (n, DiskTable { codec, tree }) in self.tables.iter_mut().enumerate() {
            let records = codec.encode(state.iter().filter(|table| Header::of(table) == codec.header))?;
            tree.append(&records.replacing(loaded.get(n).unwrap_or(&Records::default())))?;
        }
        Ok(())
    }

    fn finish_runs(&mut self) -> Result<()> {
        self.tables.iter_mut().try_for_each(|table| table.tree.finish_run())?;
        self.event_timers.flush()?;
        self.processing_timers.flush()
    }

    /// The number of rows that a slice takes of each of `inputs`, and of `fired` timers.
    fn slice_rows<'a>(&self, inputs: impl Iterator<Item = &'a ByToken> + Clone, fired: usize) -> usize {
        // a lookup costs much for each run and little for each key, so a slice has some rows however large keys are
        const ROW_BYTES_MAX: u64 = 16 << 10;
        let of_input = inputs.clone().map(ByToken::row_bytes).max().unwrap_or(0);
        let row_bytes = (of_input + self.key_bytes()).clamp(1, ROW_BYTES_MAX);
        let rows = inputs.map(ByToken::rows).sum::<usize>() + fired;
        (self.budget.slice_bytes(rows as u64 * row_bytes) / row_bytes) as usize
    }

    /// Makes a run of `delta`: calls `write` with each slice of it and the slice's tokens.
    fn by_slices(&mut self, delta: Delta, write: impl Fn(&mut Self, Delta, Vec<Token>) -> Result<()>) -> Result<()> {
        let mut tables: Vec<(Table, ByToken)> = Vec::new();
        for same in delta.chunk_by(|a, b| Header::of(a) == Header::of(b)) {
            let mut rows = ByToken::default();
            for table in same {
                rows.push(table.rows.clone(), self.scheme.tokens(&table.rows, &table.keys)?);
            }
            rows.sort();
            tables.push((same[0].clone(), rows));
        }
        let slice_rows = self.slice_rows(tables.iter().map(|(_, rows)| rows), 0);
        while tables.iter().any(|(_, rows)| rows.token_after(0).is_some()) {
            let last = tables.iter().filter_map(|(_, rows)| rows.token_after(slice_rows)).min().unwrap_or(Token::MAX);
            let (mut slice, mut all_tokens) = (Delta::new(), Vec::new());
            for (table, rows) in &mut tables {
                let Some((rows, tokens)) = rows.take_until(last)? else { continue };
                slice.push(Table { rows, ..table.clone() });
                all_tokens.extend(tokens);
            }
            write(self, slice, all_tokens)?;
        }
        self.finish_runs()
    }

    /// The last token of the slice of `pass` that begins at `first`.
    fn end_of_slice(&self, pass: &Pass, first: Token) -> Token {
        let of_state = match &pass.fired {
            Some(fired) => fired.get(pass.slice_rows).copied(),
            None => {
                let bytes = self.budget.slice_bytes(self.disk_bytes());
                self.tables.iter().map(|table| table.tree.runs().end_of_bytes(first, bytes)).min()
            }
        };
        let of_inputs = self.inputs.iter().filter_map(|input| input.token_after(pass.slice_rows));
        of_inputs.chain(of_state).min().unwrap_or(Token::MAX)
    }

    /// True if the slices of `pass` write their deltas, false if their snapshots.
    fn writes_deltas(&self, pass: &Pass) -> bool {
        pass.fired.is_some() && !matches!(self.scheme.access, Access::Keyed { .. } | Access::Windows { .. })
    }

    /// Restores an operator for the slice that begins at `first`, and gives it the epoch.
    fn begin_slice(&mut self, pass: &mut Pass, first: Token, out: &mut Output) -> Result<Slice> {
        let last = self.end_of_slice(pass, first);
        pass.next = last.checked_add(1);
        let mut inputs = Vec::new();
        for (port, input) in self.inputs.iter_mut().enumerate() {
            inputs.extend(input.take_until(last)?.map(|(rows, tokens)| (port, rows, tokens)));
        }
        let loaded = match &mut pass.fired {
            None => self.scan(TokenRange { first, last })?,
            Some(fired) => {
                let fired: Vec<Token> = fired.drain(..fired.partition_point(|token| *token <= last)).collect();
                self.lookup(|table| {
                    let readers = inputs.iter().filter(|(port, ..)| self.scheme.reads(*port, table, pass.mark));
                    readers.flat_map(|(.., tokens)| tokens).chain(&fired).copied().collect()
                })?
            }
        };
        let mut operator = self.restored_from(&loaded)?;
        operator.restored(self.mark)?;
        if self.writes_deltas(pass) {
            operator.track();
        }
        inputs.into_iter().try_for_each(|(port, rows, _)| operator.on_batch(port, rows, out))?;
        operator.on_clock(self.now);
        operator.on_epoch(pass.epoch, pass.mark, out)?;
        self.late_rows += operator.take_late_rows();
        Ok(Slice { operator, loaded })
    }

    fn end_slice(&mut self, pass: &Pass, Slice { mut operator, loaded }: Slice) -> Result<()> {
        match pass.fired {
            _ if self.writes_deltas(pass) => self.write(&operator.delta()?, &[], pass.mark),
            Some(_) => self.write(&operator.snapshot()?, &loaded, pass.mark),
            None => self.write(&operator.snapshot()?, &[], pass.mark),
        }
    }

    /// The sorted tokens of the keys whose timers fire in an epoch that ends at `mark`; `None` if all keys should be read.
    fn fired(&self, mark: Watermark) -> Result<Option<VecDeque<Token>>> {
        let both = self.event_timers.due(mark)?.zip(self.processing_timers.due(Watermark::at(self.now))?);
        Ok(both.map(|(mut keys, others)| {
            keys.extend(others);
            keys.sort_unstable();
            keys.dedup();
            keys.into()
        }))
    }

    fn end_pass(&mut self, pass: &Pass) -> Result<()> {
        if pass.fired.is_none() {
            self.tables.iter_mut().for_each(|table| table.tree.clear());
        }
        self.finish_runs()?;
        // a row that enters a collection may be retracted in the epoch after the one in which it expires
        let lags = matches!(self.scheme.access, Access::Changelog { .. });
        self.event_timers.remove_before(if lags { self.mark } else { pass.mark });
        self.processing_timers.remove_before(Watermark::at(self.now));
        (self.mark, self.inputs) = (pass.mark, Default::default());
        Ok(())
    }
}

impl MultiInputOperator for SpilledOperator {
    fn on_batch(&mut self, port: usize, batch: Batch, _: &mut Output) -> Result<()> {
        let tokens = self.scheme.input_tokens(port, &batch)?;
        self.inputs.resize_with(self.inputs.len().max(port + 1), ByToken::default);
        self.inputs[port].push(batch, tokens);
        Ok(())
    }

    fn on_clock(&mut self, now: Micros) {
        self.now = now;
    }

    fn on_epoch(&mut self, epoch: Epoch, mark: Watermark, _: &mut Output) -> Result<()> {
        self.inputs.iter_mut().for_each(ByToken::sort);
        let all_due = self.due.take_if(|due| *due <= mark.micros()).is_some();
        let fired = if all_due { None } else { self.fired(mark)? };
        if fired.is_none() {
            // every key sets its timers again
            self.event_timers.tree.clear();
            self.processing_timers.tree.clear();
        }
        let slice_rows = self.slice_rows(self.inputs.iter(), fired.as_ref().map_or(0, VecDeque::len));
        self.pass = Some(Pass { epoch, mark, fired, slice_rows, next: Some(0), slice: None });
        Ok(())
    }

    fn emit_next(&mut self, out: &mut Output) -> Result<bool> {
        let Some(mut pass) = self.pass.take() else { return Ok(false) };
        let mut slice = match (pass.slice.take(), pass.next) {
            (Some(slice), _) => slice,
            (None, Some(first)) => self.begin_slice(&mut pass, first, out)?,
            (None, None) => return self.end_pass(&pass).map(|()| false),
        };
        match slice.operator.emit_next(out)? {
            true => pass.slice = Some(slice),
            false => self.end_slice(&pass, slice)?,
        }
        self.pass = Some(pass);
        Ok(true)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }

    fn track(&mut self) {}

    /// Empty: checkpoints keep the [runs](SpilledOperator::runs).
    fn delta(&mut self) -> Result<Delta> {
        Ok(Delta::default())
    }

    fn restore(&mut self, saved: Delta) -> Result<()> {
        self.by_slices(saved, |spilled, slice, tokens| {
            let replaces = matches!(spilled.scheme.access, Access::Keyed { .. });
            let loaded = if replaces { spilled.lookup(|_| tokens.clone())? } else { Vec::new() };
            let mut operator = spilled.restored_from(&loaded)?;
            operator.restore(slice)?;
            // later deltas may refer to what the checkpoint's watermark has closed
            operator.restored(Watermark::NONE)?;
            spilled.write(&operator.snapshot()?, &loaded, Watermark::NONE)
        })
    }

    fn restored(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Delta> {
        self.decode(&self.scan(TokenRange::ALL)?)
    }

    fn rows_of_keys(&self, keys: &Batch) -> Result<Option<Batch>> {
        let tokens = self.scheme.tokens(keys, &Vec::from_iter(0..keys.num_columns()))?;
        self.restored_from(&self.lookup(|_| tokens.clone())?)?.rows_of_keys(keys)
    }

    fn state_bytes(&self) -> usize {
        self.trees().map(Tree::memory).chain(self.inputs.iter().map(ByToken::bytes)).sum()
    }
}
