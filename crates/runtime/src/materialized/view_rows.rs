//! The rows of a view at the end of one epoch.

use super::chunks::is_half_full;
use super::index::Keys;
use super::layer::Layer;
use super::scan::Scan;
use arrow::datatypes::SchemaRef;
use std::sync::{Arc, OnceLock};

/// An immutable snapshot of a view. It keeps its memory and its files, whatever is merged or spilled meanwhile.
#[derive(Clone)]
pub struct ViewRows {
    schema: SchemaRef,
    layers: Arc<[Layer]>,
    count: usize,
    /// Set for a small view in several shards. The first scan of all rows merges them, so that queries get one batch instead of
    /// dozens of tiny ones.
    merged: Option<Arc<OnceLock<Option<Layer>>>>,
}

impl ViewRows {
    /// The live rows of `shards`, each of which has layers and the number of rows in them.
    pub fn new(schema: &SchemaRef, shards: &[(Vec<Layer>, usize)]) -> Self {
        let layers: Arc<[Layer]> = shards.iter().flat_map(|(layers, _)| layers).cloned().collect();
        let is_divided = shards.iter().any(|(own, _)| !own.is_empty() && own.len() < layers.len());
        let is_large =
            is_half_full(layers.iter().map(Layer::live_rows).sum(), layers.iter().map(Layer::live_size).sum());
        let count = shards.iter().map(|(_, count)| count).sum();
        ViewRows { schema: Arc::clone(schema), layers, count, merged: (is_divided && !is_large).then(Arc::default) }
    }

    /// The number of rows.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The seed for the [`Keys`] of a scan.
    pub fn seed(&self) -> u64 {
        self.layers.first().map_or(0, Layer::seed)
    }

    /// Reads `columns` lazily, in no particular order: of all rows, or of those that have one of `keys`.
    pub fn scan(&self, columns: &[usize], keys: Option<Keys>) -> Scan {
        // If a layer cannot be read for the merge, the scan reports that.
        let merged = self.merged.as_ref().filter(|_| keys.is_none());
        let merged = merged.and_then(|merged| merged.get_or_init(|| Layer::merge(&self.layers).ok()).as_ref());
        Scan::new(&self.schema, merged.map_or(&self.layers[..], std::slice::from_ref), columns, keys)
    }
}
