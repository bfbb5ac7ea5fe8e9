//! `raw` for a column of numbers or booleans: the record is the value in binary, as Kafka's `IntegerSerializer` and its siblings write it.
//!
//! Only topics have such records. In a file of lines any of the bytes could be taken for a newline.

use crate::{BadRecord, Decode, Encode};
use arrow::array::{Array, ArrayData, ArrayRef, AsArray, BinaryArray, BooleanArray, make_array};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, SchemaRef};
use highwater_core::batch::{Batch, batch_of, from_arrow, type_name};
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// The order of a number's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Endianness {
    /// The most significant byte first, as in Java.
    Big,
    /// The least significant byte first.
    Little,
}

impl Endianness {
    /// Converts `numbers` of `width` bytes each from the machine's order to this one, or back.
    fn convert(self, numbers: &mut [u8], width: usize) {
        if (self == Endianness::Big) != cfg!(target_endian = "big") {
            numbers.chunks_exact_mut(width).for_each(<[u8]>::reverse);
        }
    }
}

/// The size of a record with a value of type `kind`; None if the format does not have this type.
pub fn width(kind: &DataType) -> Option<usize> {
    match kind {
        DataType::Boolean => Some(1),
        _ if kind.is_integer() || kind.is_floating() => kind.primitive_width(),
        _ => None,
    }
}

/// Decodes records into one column. If the column is not needed, records are only counted.
pub(crate) struct NumberDecoder {
    schema: SchemaRef,
    order: Endianness,
}

impl NumberDecoder {
    /// Makes a decoder for a table with one column, which is read if `columns` names it.
    pub(crate) fn new(schema: &SchemaRef, columns: &[usize], order: Endianness) -> Result<Self> {
        Ok(NumberDecoder { schema: Arc::new(schema.project(columns).map_err(from_arrow)?), order })
    }

    fn column(&self, records: &BinaryArray, field: &Field) -> Result<ArrayRef, BadRecord> {
        let kind = field.data_type();
        let width = width(kind).ok_or_else(|| BadRecord { index: 0, reason: unsupported(kind).to_string() })?;
        let mut bytes = Vec::with_capacity(records.len() * width);
        for (index, record) in records.iter().enumerate() {
            match record {
                Some(record) if record.len() == width => bytes.extend_from_slice(record),
                Some(record) => {
                    let reason = format!("a raw {} has {width} bytes, found {}", type_name(kind), record.len());
                    return Err(BadRecord { index, reason });
                }
                None if field.is_nullable() => bytes.resize(bytes.len() + width, 0),
                None => {
                    let reason = format!("no value, but column \"{}\" is NOT NULL", field.name());
                    return Err(BadRecord { index, reason });
                }
            }
        }
        let nulls = records.nulls().cloned();
        if *kind == DataType::Boolean {
            return Ok(Arc::new(BooleanArray::new(bytes.iter().map(|byte| *byte != 0).collect(), nulls)));
        }
        self.order.convert(&mut bytes, width);
        let data = ArrayData::builder(kind.clone()).len(records.len()).add_buffer(Buffer::from_slice_ref(bytes));
        Ok(make_array(data.nulls(nulls).build().expect("there is a number for each record")))
    }
}

impl Decode for NumberDecoder {
    fn decode(&mut self, records: &BinaryArray) -> Result<Batch, BadRecord> {
        let columns = self.schema.fields().iter().map(|field| self.column(records, field));
        let rows = batch_of(Arc::clone(&self.schema), columns.collect::<Result<_, _>>()?, records.len());
        Ok(rows.expect("the column was made for this schema"))
    }
}

/// Encodes the only column. NULL is a record without a value.
pub(crate) struct NumberEncoder(pub Endianness);

impl Encode for NumberEncoder {
    fn encode(&mut self, rows: &Batch) -> Result<BinaryArray> {
        let column = rows.column(0);
        let width = width(column.data_type()).ok_or_else(|| unsupported(column.data_type()))?;
        let numbers = match column.as_boolean_opt() {
            Some(booleans) => cast(booleans, &DataType::UInt8).map_err(from_arrow)?.to_data(),
            None => column.to_data(),
        };
        let mut bytes = numbers.buffers()[0][numbers.offset() * width..][..numbers.len() * width].to_vec();
        self.0.convert(&mut bytes, width);
        let offsets = OffsetBuffer::from_lengths(std::iter::repeat_n(width, numbers.len()));
        Ok(BinaryArray::new(offsets, bytes.into(), column.nulls().cloned()))
    }
}

fn unsupported(kind: &DataType) -> Error {
    Error::internal(format!("format 'raw' was given a column of type {kind}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Format;
    use arrow::array::{Float32Array, Float64Array, Int8Array, Int16Array, Int32Array, Int64Array};

    /// Checks that the second value of `column` is `big` in big-endian, and that it and the NULL behind it are read back.
    fn check(column: impl Array + 'static, big: &[u8]) {
        let rows = Batch::try_from_iter([("n", Arc::new(column) as ArrayRef)]).unwrap().slice(1, 2);
        let little: Vec<u8> = big.iter().rev().copied().collect();
        for (order, bytes) in [(Endianness::Big, big), (Endianness::Little, &little)] {
            let format = Format::RawNumber(order);
            let records = format.encoder(&rows.schema()).unwrap().encode(&rows).unwrap();
            assert_eq!(records.iter().collect::<Vec<_>>(), [Some(bytes), None]);
            let mut decoder = format.decoder(&rows.schema(), &[0]).unwrap();
            assert_eq!(decoder.decode(&records).unwrap(), rows);
            let bad = decoder.decode(&BinaryArray::from(vec![bytes, b"123".as_slice()])).unwrap_err();
            assert!(bad.index == 1 && bad.reason.ends_with("bytes, found 3"), "{bad:?}");
        }
    }

    #[test]
    fn numbers_have_the_bytes_that_java_writes() {
        check(BooleanArray::from(vec![Some(false), Some(true), None]), &[1]);
        check(Int8Array::from(vec![Some(0), Some(-2), None]), &[0xfe]);
        check(Int16Array::from(vec![Some(0), Some(258), None]), &[1, 2]);
        check(Int32Array::from(vec![Some(0), Some(-2), None]), &[0xff, 0xff, 0xff, 0xfe]);
        check(Int64Array::from(vec![Some(0), Some(258), None]), &[0, 0, 0, 0, 0, 0, 1, 2]);
        check(Float32Array::from(vec![Some(0.0), Some(1.5), None]), &[0x3f, 0xc0, 0, 0]);
        check(Float64Array::from(vec![Some(0.0), Some(1.5), None]), &[0x3f, 0xf8, 0, 0, 0, 0, 0, 0]);
    }
}
