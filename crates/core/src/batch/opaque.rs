//! `BITMAP` and `VARIANT`: types that Arrow lacks.
//!
//! Each is a struct of one field with a reserved name. So operators and checkpoints need not know them, and no STRING or BYTES passes for one.

use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::compute::{is_null, nullif};
use arrow::datatypes::{DataType, Field, Fields};
use arrow::error::ArrowError;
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
        let [field] = &fields[..] else { return None };
        Self::ALL.into_iter().find(|opaque| {
            let (name, content) = opaque.field();
            field.name() == name && *field.data_type() == content
        })
    }

    /// An opaque type in `data_type`, at any depth.
    pub fn within(data_type: &DataType) -> Option<Self> {
        Self::ALL.into_iter().find(|opaque| opaque.is_within(data_type))
    }

    /// True if `data_type` is this type, or has it at any depth.
    pub fn is_within(self, data_type: &DataType) -> bool {
        match data_type {
            _ if Self::of(data_type) == Some(self) => true,
            DataType::Struct(fields) => fields.iter().any(|field| self.is_within(field.data_type())),
            DataType::List(element) | DataType::Map(element, _) => self.is_within(element.data_type()),
            _ => false,
        }
    }

    /// The Arrow type in which values are stored.
    pub fn data_type(self) -> DataType {
        DataType::Struct(self.fields())
    }

    fn field(self) -> (&'static str, DataType) {
        match self {
            Opaque::Bitmap => ("$bitmap", DataType::Binary),
            Opaque::Variant => ("$variant", DataType::Utf8),
        }
    }

    fn fields(self) -> Fields {
        let (name, content) = self.field();
        Fields::from(vec![Field::new(name, content, true)])
    }

    /// A column of this type with `content`.
    pub fn wrap(self, content: impl Array + 'static) -> ArrayRef {
        let nulls = content.nulls().cloned();
        Arc::new(StructArray::new(self.fields(), vec![Arc::new(content)], nulls))
    }

    /// The content of `values`, which have an opaque type.
    pub fn content(values: &dyn Array) -> Result<ArrayRef, ArrowError> {
        let content = values.as_struct().column(0);
        if values.null_count() == 0 || values.nulls() == content.nulls() {
            return Ok(Arc::clone(content));
        }
        nullif(content, &is_null(values)?)
    }
}
