//! The rows of a view at the end of one epoch.

use super::index::Keys;
use super::layer::Layer;
use super::scan::Scan;
use arrow::datatypes::SchemaRef;
use std::sync::Arc;

/// An immutable snapshot of a view. It keeps its memory and its files, whatever is merged or spilled meanwhile.
#[derive(Clone)]
pub struct ViewRows {
    schema: SchemaRef,
    layers: Arc<[Layer]>,
    count: usize,
}

impl ViewRows {
    /// The live rows of `shards`, each of which has layers and the number of rows in them.
    pub fn new(schema: &SchemaRef, shards: &[(Vec<Layer>, usize)]) -> Self {
        let layers = shards.iter().flat_map(|(layers, _)| layers).cloned().collect();
        ViewRows { schema: Arc::clone(schema), layers, count: shards.iter().map(|(_, count)| count).sum() }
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
        Scan::new(&self.schema, &self.layers, columns, keys)
    }
}
