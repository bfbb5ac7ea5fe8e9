//! Rows as bytes that compare as the rows do, in Arrow's row format.

use super::{Batch, from_arrow};
use crate::error::Result;
use arrow::array::{ArrayRef, BinaryArray, new_null_array};
use arrow::compute::SortOptions;
use arrow::datatypes::Schema;
use arrow::row::{RowConverter, RowParser, Rows, SortField};
use std::sync::Arc;

/// Encodes some columns of rows, and decodes them. Without columns every row is encoded as no bytes.
pub struct Coder {
    columns: Vec<usize>,
    converter: RowConverter,
    parser: RowParser,
}

/// Encoded rows.
pub struct EncodedRows {
    /// None without columns, as Arrow then returns no rows.
    rows: Option<Rows>,
}

impl EncodedRows {
    /// Row `n`.
    #[inline]
    pub fn row(&self, n: usize) -> &[u8] {
        self.rows.as_ref().map_or(&[], |rows| rows.row(n).data())
    }
}

impl Coder {
    /// A coder for `columns` of batches that have the columns of `schema`.
    pub fn new(schema: &Schema, columns: Vec<usize>) -> Result<Self> {
        Coder::ordered(schema, columns.into_iter().map(|column| (column, SortOptions::default())).collect())
    }

    /// As [`Coder::new`], with a sort order for each column.
    pub fn ordered(schema: &Schema, columns: Vec<(usize, SortOptions)>) -> Result<Self> {
        let field = |(column, options): &(usize, SortOptions)| {
            SortField::new_with_options(schema.field(*column).data_type().clone(), *options)
        };
        let converter = RowConverter::new(columns.iter().map(field).collect()).map_err(from_arrow)?;
        let columns = columns.into_iter().map(|(column, _)| column).collect();
        Ok(Coder { columns, parser: converter.parser(), converter })
    }

    /// The columns of a batch that are encoded.
    pub fn columns(&self) -> &[usize] {
        &self.columns
    }

    /// For a coder of all columns: the place of each column of a batch among the decoded ones. A join may have a column twice in its key.
    pub fn places(&self) -> Vec<usize> {
        let mut places = vec![0; self.columns.iter().max().map_or(0, |last| last + 1)];
        self.columns.iter().enumerate().for_each(|(place, column)| places[*column] = place);
        places
    }

    /// Encodes the rows of `batch`.
    pub fn encode(&self, batch: &Batch) -> Result<EncodedRows> {
        let columns: Vec<ArrayRef> = self.columns.iter().map(|column| Arc::clone(batch.column(*column))).collect();
        self.encode_columns(&columns)
    }

    /// As [`Coder::encode`], with an allocation for each row.
    pub fn encode_each(&self, batch: &Batch) -> Result<Vec<Box<[u8]>>> {
        let rows = self.encode(batch)?;
        Ok((0..batch.num_rows()).map(|n| rows.row(n).into()).collect())
    }

    /// Encodes rows of which only the coder's columns are given.
    pub fn encode_columns(&self, columns: &[ArrayRef]) -> Result<EncodedRows> {
        let rows = (!columns.is_empty()).then(|| self.converter.convert_columns(columns).map_err(from_arrow));
        Ok(EncodedRows { rows: rows.transpose()? })
    }

    /// As [`Coder::encode_columns`], as the values of a binary column.
    pub fn encode_to_column(&self, columns: &[ArrayRef]) -> Result<BinaryArray> {
        self.converter.convert_columns(columns).and_then(Rows::try_into_binary).map_err(from_arrow)
    }

    /// Decodes `rows` into columns, in the order of the coder's columns.
    pub fn decode<'a>(&self, rows: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        if self.columns.is_empty() {
            return Ok(Vec::new());
        }
        self.converter.convert_rows(rows.into_iter().map(|row| self.parser.parse(row))).map_err(from_arrow)
    }

    /// As [`Coder::decode`] for a coder of all columns, but in the order of the schema.
    pub fn decode_in_schema_order<'a>(&self, rows: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<ArrayRef>> {
        let decoded = self.decode(rows)?;
        Ok(self.places().into_iter().map(|place| Arc::clone(&decoded[place])).collect())
    }

    /// An encoded row of NULLs. `schema` has the columns of batches.
    pub fn nulls(&self, schema: &Schema) -> Result<Box<[u8]>> {
        let nulls = self.columns.iter().map(|column| new_null_array(schema.field(*column).data_type(), 1));
        Ok(self.encode_columns(&nulls.collect::<Vec<_>>())?.row(0).into())
    }
}
