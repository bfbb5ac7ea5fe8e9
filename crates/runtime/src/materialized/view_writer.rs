//! Applies the changes of one shard of a view to its layers, and merges and spills these.
//!
//! A retraction is resolved at once: its row is found by an index and masked, so readers never have to sum up changes. Insertions become
//! a new layer. Layers of similar size are merged until they are full, and a layer is rewritten when most of its rows are masked.
//! The size of a full layer therefore bounds the time and the memory of each merge and each index, however large the view is.

use super::chunks::{Chunk, Chunks};
use super::index::{Entry, SEED};
use super::layer::Layer;
use super::shard_updates::{Changes, ShardUpdate};
use super::stored_view::{StoredView, Totals};
use super::usage::Usage;
use crate::state::step_checkpoint::StepDelta;
use crate::steps::Site;
use arrow::array::Int64Array;
use arrow::datatypes::SchemaRef;
use highwater_checkpoint::sstable::SCRATCH_DIRECTORY;
use highwater_core::batch::changes::weights;
use highwater_core::batch::keys::KEY_GROUPS;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, select_rows, with_weight};
use highwater_core::error::Result;
use highwater_core::time::Watermark;
use highwater_plan::Action;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A layer is full at this part of the memory budget, within the two bounds.
const LAYERS_IN_BUDGET: u64 = 32;
const LAYER_BYTES_MIN: u64 = 1 << 20;
const LAYER_BYTES_MAX: u64 = 32 << 20;

/// All shards may merge at once, so one full layer of each must fit into this part of the budget.
const MERGES_IN_BUDGET: u64 = 8;

/// A layer is merged with the smaller ones when they are this many times as large together: three of one size become one.
const GROWTH: usize = 2;

/// One shard of a view, on the worker that changes it.
pub struct ViewWriter {
    site: Site,
    /// The view's columns and the weight.
    schema: SchemaRef,
    usage: Arc<Usage>,
    /// The number of shards of this size that would make up the view.
    shards: u64,
    /// Sorted by size, with the largest first. None is empty.
    layers: Vec<Layer>,
    /// The number of rows in the layers.
    count: i64,
    /// The negative weights of rows that were retracted more often than inserted, by fingerprint. With them, the order of changes is free.
    deficits: BTreeMap<u128, i64>,
    /// The changes that are not applied yet.
    pending: Changes,
    /// The applied changes since the last update. `None` if they are discarded or too large.
    unpublished: Option<Changes>,
    mark: Watermark,
    expects_retractions: bool,
    has_spilled: bool,
    /// The seed of its fingerprints.
    seed: u64,
    /// Set if checkpoints may have the view.
    stored: Option<StoredView>,
}

impl ViewWriter {
    /// The shard with so many key `groups` of the view at `site`. It is empty unless it is restored from `stored`, which has the
    /// watermark `mark`.
    pub fn open(site: Site, groups: usize, stored: Option<StoredView>, mark: Watermark) -> Result<Self> {
        let mut writer = ViewWriter::new(site, groups, stored);
        if let Some((stored, checkpoints)) = writer.stored.as_mut().zip(writer.site.local.mode.restores_from()) {
            for (totals, layers) in stored.open(&checkpoints.store, &writer.schema, &writer.usage)? {
                writer.layers.extend(layers);
                // One process has written all shards, so they have the same seed.
                writer.seed = totals.seed;
                writer.count += totals.count;
                writer.deficits.extend(totals.deficits);
                writer.mark = mark;
            }
        }
        Ok(writer)
    }

    /// The shard's part of a checkpoint, after the end of its epoch.
    pub fn checkpoint(&mut self) -> Result<StepDelta> {
        let mut spilled = None;
        if let Some(stored) = self.stored.as_mut().filter(|stored| stored.is_wanted(&self.site.local)) {
            // otherwise the first retraction after a restart would have to read these layers
            for layer in self.layers.iter().filter(|layer| self.expects_retractions && layer.chunks().is_spilled()) {
                layer.row_index()?;
            }
            let totals = Totals { seed: self.seed, count: self.count, deficits: Vec::from_iter(self.deficits.clone()) };
            spilled = stored.checkpoint(totals, &self.layers)?;
        }
        Ok(StepDelta { step: self.site.id, mark: self.mark, sections: Vec::new(), spilled })
    }

    fn new(site: Site, groups: usize, stored: Option<StoredView>) -> Self {
        let steps = &site.local.plan.steps;
        let changelog = &steps.properties(steps[site.id].inputs[0].from).changelog;
        let only_appends =
            matches!(&steps[changelog.origin].action, Action::CollectionInput(kept) if kept.ttl.is_none());
        ViewWriter {
            schema: with_weight(&steps[site.id].schema),
            usage: Usage::new(&site.local.budget, &site.counters),
            shards: (KEY_GROUPS / groups.max(1)) as u64,
            layers: Vec::new(),
            count: 0,
            deficits: BTreeMap::new(),
            pending: Changes::default(),
            unpublished: None,
            mark: Watermark::NONE,
            expects_retractions: changelog.retracts && !only_appends,
            has_spilled: false,
            seed: *SEED,
            stored,
            site,
        }
    }

    /// Adds `changes` with weights to the next update. Many are applied in portions, between which the view can spill.
    pub fn add(&mut self, changes: &Batch) -> Result<()> {
        for first in (0..changes.num_rows()).step_by(BATCH_ROWS) {
            self.pending.push(changes.slice(first, BATCH_ROWS.min(changes.num_rows() - first)));
            if self.pending.size >= self.layer_size_max() / 2 {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Ends an epoch at watermark `mark`.
    pub fn end_epoch(&mut self, mark: Watermark) -> Result<()> {
        self.mark = mark;
        if let Some(stored) = &mut self.stored {
            stored.downloads.end_epoch(&self.usage.budget)?;
        }
        self.flush()
    }

    /// Leaves the changes out of the next update, because nobody can have subscribed to them.
    pub fn discard_changes(&mut self) {
        self.unpublished = None;
    }

    /// The effect of the epochs that have ended since the last call.
    pub fn take_update(&mut self) -> ShardUpdate {
        let changes = self.unpublished.replace(Changes::default());
        ShardUpdate { layers: self.layers.clone(), count: self.count as usize, changes, mark: self.mark }
    }

    fn flush(&mut self) -> Result<()> {
        if !self.pending.batches.is_empty() {
            let changes = self.pending.take_consolidated(&self.schema)?;
            self.apply(&changes)?;
            if let Some(unpublished) = &mut self.unpublished {
                unpublished.push(changes);
            }
            // The hash does not divide the changes exactly, so a shard may have twice its part of the view's limit.
            let size_max = Changes::size_max(&self.usage.budget) / self.shards.div_ceil(2) as usize;
            self.unpublished.take_if(|changes| changes.size > size_max);
        }
        self.merge_layers()?;
        self.spill_layers()
    }

    /// Applies consolidated `changes`.
    fn apply(&mut self, changes: &Batch) -> Result<()> {
        let mut left = weights(changes).to_vec();
        let mut columns = changes.columns()[..changes.num_columns() - 1].to_vec();
        if !self.deficits.is_empty() || left.iter().any(|weight| *weight < 0) {
            self.retract(Entry::of_rows(&columns, 0, self.seed)?, &mut left)?;
        }
        let inserted: Vec<u32> = (0..).zip(&left).filter(|(_, weight)| **weight > 0).map(|(row, _)| row).collect();
        if !inserted.is_empty() {
            self.count += left.iter().filter(|weight| **weight > 0).sum::<i64>();
            columns.push(Arc::new(Int64Array::from(left)));
            let rows = select_rows(&batch_of(Arc::clone(&self.schema), columns, changes.num_rows())?, inserted)?;
            self.layers.push(Layer::new(
                Chunks::new(&self.schema, Chunk::cut(&rows)?, &self.usage),
                self.seed,
                &self.usage,
            ));
        }
        Ok(())
    }

    /// Removes the `rows` whose `weights` are negative. Afterwards, a positive weight is the number of copies to insert: of a new row, or
    /// of one that had more copies than were retracted.
    fn retract(&mut self, mut rows: Vec<Entry>, weights: &mut [i64]) -> Result<()> {
        if !self.deficits.is_empty() {
            rows.iter().for_each(|row| weights[row.number()] += self.deficits.remove(&row.fingerprint()).unwrap_or(0));
        }
        rows.retain(|row| weights[row.number()] < 0);
        rows.sort_unstable();
        let before: i64 = weights.iter().sum();
        // rows that change often are in the small layers
        for layer in self.layers.iter_mut().rev() {
            if rows.is_empty() {
                break;
            }
            layer.remove(&rows, weights)?;
            rows.retain(|row| weights[row.number()] < 0);
        }
        self.count -= weights.iter().sum::<i64>() - before;
        self.deficits.extend(rows.iter().map(|row| (row.fingerprint(), weights[row.number()])));
        self.layers.retain(|layer| layer.live_size() > 0);
        Ok(())
    }

    fn layer_size_max(&self) -> usize {
        let budget = self.usage.budget.bytes().unwrap_or(u64::MAX);
        (budget / LAYERS_IN_BUDGET.max(MERGES_IN_BUDGET * self.shards)).clamp(LAYER_BYTES_MIN, LAYER_BYTES_MAX) as usize
    }

    /// Does at most one merge and one rewrite. That keeps up with one portion of changes, and spreads the work over many epochs if all
    /// layers become sparse together.
    fn merge_layers(&mut self) -> Result<()> {
        self.layers.sort_by_key(|layer| Reverse(layer.live_size()));
        let sizes: Vec<usize> = self.layers.iter().map(Layer::live_size).collect();
        let total: usize = sizes.iter().sum();
        let full = self.usage.budget.portion(total as u64, self.layer_size_max() as u64) as usize;
        // a few retractions must not make a full layer merge again
        let nearly_full = full - full / 4;
        let is_outgrown =
            |at: &usize| sizes[*at] < nearly_full && sizes[at + 1..].iter().sum::<usize>() >= GROWTH * sizes[*at];
        if let Some(first) = (0..sizes.len()).find(is_outgrown) {
            let is_full = |end: &usize| sizes[first..*end].iter().sum::<usize>() >= full;
            let end = (first + 2..sizes.len()).find(is_full).unwrap_or(sizes.len());
            self.layers[first] = Layer::merge(&self.layers[first..end])?;
            self.layers.drain(first + 1..end);
        }
        if let Some(sparse) = self.layers.iter_mut().find(|layer| layer.is_sparse()) {
            *sparse = Layer::merge(std::slice::from_ref(sparse))?;
        }
        self.layers.sort_by_key(|layer| Reverse(layer.live_size()));
        // otherwise the first retraction after a long load would have to index the whole view
        for layer in self.layers.iter().filter(|layer| self.expects_retractions && layer.live_size() >= nearly_full) {
            layer.row_index()?;
        }
        Ok(())
    }

    fn spill_layers(&mut self) -> Result<()> {
        // measured once, because the published snapshot keeps the memory of a spilled layer until the next update
        let mut excess = self.usage.excess(0);
        for layer in &mut self.layers {
            if excess == 0 || !self.usage.is_worth_spilling(layer.memory()) {
                continue;
            }
            if !std::mem::replace(&mut self.has_spilled, true) {
                tracing::info!(step = self.site.name(), directory = %SCRATCH_DIRECTORY.display(), "state moves to disk");
            }
            excess = excess.saturating_sub(layer.memory());
            layer.spill()?;
        }
        Ok(())
    }
}
