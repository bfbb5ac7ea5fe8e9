//! The only decisions that go by the text of DataFusion's errors: it reports these as `Plan(String)`, with no type or code.
//!
//! `tests/suite/library_errors/mod.rs` provokes each text, and those that [`rephrase`](super::rephrase) rewords.

use datafusion_common::{Column, DataFusionError, SchemaError};
use highwater_core::error::Cause;

/// True for the errors about two columns of a SELECT with the same name.
pub(crate) fn is_name_clash(error: &DataFusionError) -> bool {
    match error.find_root() {
        DataFusionError::SchemaError(error, _) => matches!(
            error.as_ref(),
            SchemaError::DuplicateQualifiedField { .. } | SchemaError::DuplicateUnqualifiedField { .. }
        ),
        DataFusionError::Plan(text) => text.contains("unique expression names"),
        _ => false,
    }
}

/// True for the error about a name that several tables have.
pub(crate) fn is_ambiguous(error: &DataFusionError) -> bool {
    matches!(error.find_root(), DataFusionError::SchemaError(error, _) if matches!(**error, SchemaError::AmbiguousReference { .. }))
}

/// The column, if the error says that no table has it.
pub(crate) fn unknown_column(error: &DataFusionError) -> Option<&Column> {
    let DataFusionError::SchemaError(error, _) = error.find_root() else { return None };
    if let SchemaError::FieldNotFound { field, .. } = error.as_ref() { Some(field) } else { None }
}

/// The names of the outer columns that an error about an unknown column offers as `outer_ref(t.name)`.
pub(crate) fn offered_outer_columns(error: &DataFusionError) -> Vec<&str> {
    let DataFusionError::SchemaError(error, _) = error.find_root() else { return Vec::new() };
    let SchemaError::FieldNotFound { valid_fields, .. } = error.as_ref() else { return Vec::new() };
    let paths = valid_fields.iter().filter_map(|column| column.name.strip_prefix("outer_ref(")?.strip_suffix(')'));
    paths.filter_map(|path| path.rsplit('.').next()).collect()
}

/// The column `c` in DataFusion's error that field access (`c.field`) on an outer reference is not supported.
pub(crate) fn outer_column_of_field(error: &DataFusionError) -> Option<Column> {
    let DataFusionError::NotImplemented(text) = error.find_root() else { return None };
    let column =
        text.lines().next()?.strip_prefix("Nested identifiers are not yet supported for OuterReferenceColumn ")?;
    Some(Column::from_qualified_name(column))
}

/// The name before `.*`, if the error says that no table has it.
pub(crate) fn unknown_qualifier(error: &DataFusionError) -> Option<&str> {
    let DataFusionError::Plan(text) = error.find_root() else { return None };
    text.strip_prefix("Invalid qualifier ")?.lines().next()
}

/// True for errors that a NULL in place of an expression can cause: they name the value or its type, or miss a key of GROUP BY.
pub(crate) fn may_be_about_null(error: &DataFusionError) -> bool {
    let text = error.to_string();
    ["must appear in the GROUP BY", "NULL", "Null"].iter().any(|words| text.contains(words))
}

/// The cause of `error`, if it is one that callers tell apart.
pub(crate) fn cause_of(error: &DataFusionError) -> Option<Cause> {
    match error.find_root() {
        DataFusionError::SchemaError(error, _) => match error.as_ref() {
            SchemaError::FieldNotFound { .. } => Some(Cause::UnknownColumn),
            SchemaError::AmbiguousReference { .. } => Some(Cause::AmbiguousColumn),
            _ => None,
        },
        DataFusionError::NotImplemented(_) => Some(Cause::Unsupported),
        DataFusionError::Plan(text) if text.contains("must appear in the GROUP BY") => Some(Cause::UngroupedColumn),
        DataFusionError::Plan(text) | DataFusionError::Execution(text) if text.contains("supported") => {
            Some(Cause::Unsupported)
        }
        _ => None,
    }
}
