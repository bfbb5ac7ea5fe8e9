//! `BITMAP` and `VARIANT`: types that Arrow lacks, and whose content only their functions read.
//!
//! Each is a struct of one field with a reserved name. So operators and checkpoints need not know them, and no STRING or BYTES passes for one.

use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Field, Fields};
use arrow::error::ArrowError;
use highwater_pgtext::json::VARIANT_FIELD;
use std::sync::Arc;

/// One of these types.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Opaque {
    /// A set of 32-bit numbers in Roaring's portable format.
    Bitmap,
    /// A value of any shape, as JSON.
    Variant,
}

impl Opaque {
    const ALL: [Opaque; 2] = [Opaque::Bitmap, Opaque::Variant];

    /// The name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            Opaque::Bitmap => "BITMAP",
            Opaque::Variant => "VARIANT",
        }
    }

    /// The type that SQL calls `name`.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|opaque| opaque.name().eq_ignore_ascii_case(name))
    }

    /// The type that `data_type` stores, if it is one of these.
    pub fn of(data_type: &DataType) -> Option<Self> {
        let DataType::Struct(fields) = data_type else { return None };
        Self::ALL.into_iter().find(|opaque| opaque.fields() == *fields)
    }

    /// The first opaque type in `data_type`, at any depth.
    pub fn within(data_type: &DataType) -> Option<Self> {
        Self::of(data_type).or_else(|| match data_type {
            DataType::Struct(fields) => fields.iter().find_map(|field| Self::within(field.data_type())),
            DataType::List(element) | DataType::Map(element, _) => Self::within(element.data_type()),
            _ => None,
        })
    }

    /// The Arrow type in which values are stored.
    pub fn data_type(self) -> DataType {
        DataType::Struct(self.fields())
    }

    fn fields(self) -> Fields {
        Fields::from(vec![match self {
            Opaque::Bitmap => Field::new("$bitmap", DataType::Binary, true),
            Opaque::Variant => Field::new(VARIANT_FIELD, DataType::Utf8, true),
        }])
    }

    /// A column of this type with `content`.
    pub fn wrap(self, content: impl Array + 'static) -> ArrayRef {
        let nulls = content.nulls().cloned();
        Arc::new(StructArray::new(self.fields(), vec![Arc::new(content)], nulls))
    }

    /// The content of `values`, which have an opaque type.
    pub fn content(values: &dyn Array) -> Result<ArrayRef, ArrowError> {
        nullif(values.as_struct().column(0), &is_null(values)?)
    }
}
