//! The types of expressions before they are coerced.

use crate::text::types::timestamp_ltz_type;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::DFSchema;
use datafusion_expr::binary::comparison_coercion;
use datafusion_expr::{Expr, ExprSchemable, cast, lit};
use highwater_functions::postgres::numeric::{DIGITS_MAX, narrow_type, places_of, wide_type};
use highwater_pgtext::Zone;

pub(crate) const TIMESTAMP: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// The columns that an expression can read, and the session's time zone.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub schema: &'a DFSchema,
    pub zone: Zone,
    /// True for a query of the PostgreSQL port. Nothing of it is stored or written, so its columns may be wide decimals.
    pub is_port: bool,
}

impl<'a> Context<'a> {
    /// The context in a session of the port with this zone, or else in a pipeline.
    pub fn new(schema: &'a DFSchema, session_zone: Option<Zone>) -> Self {
        Context { schema, zone: session_zone.unwrap_or(Zone::UTC), is_port: session_zone.is_some() }
    }

    /// Casts a Decimal256 to a Decimal128, which state and formats can hold. Returns true if `expr` has changed.
    pub fn narrow(self, expr: &mut Expr) -> bool {
        !self.is_port && narrow_type(&self.type_of(expr)).is_some_and(|narrow| self.convert(expr, &narrow))
    }

    /// The type of `expr`. A wrong expression counts as NULL; its error is reported when types are coerced.
    pub fn type_of(self, expr: &Expr) -> DataType {
        expr.get_type(self.schema).unwrap_or(DataType::Null)
    }

    /// Casts `expr` unless it has the type `target`. Returns true if it has changed.
    pub fn convert(self, expr: &mut Expr, target: &DataType) -> bool {
        let differs = self.type_of(expr) != *target;
        if differs {
            *expr = cast(std::mem::take(expr), target.clone());
        }
        differs
    }

    /// The zone as the argument of a function.
    pub fn zone_name(self) -> Expr {
        lit(self.zone.to_string())
    }
}

pub(crate) fn is_instant(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(_)))
}

/// True for DATE and TIMESTAMP.
pub(crate) fn is_local(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Date32 | DataType::Timestamp(_, None))
}

/// The type in which PostgreSQL combines values of `types`, if these are different types of numbers or of times.
pub(crate) fn common_type(types: &[DataType]) -> Option<DataType> {
    let known = || types.iter().filter(|data_type| !data_type.is_null());
    let first = known().next().filter(|first| types.iter().any(|other| other != *first))?;
    if known().all(|other| other == first) {
        Some(first.clone())
    } else if known().all(|time| is_local(time) || is_instant(time)) {
        Some(if known().any(is_instant) { timestamp_ltz_type() } else { TIMESTAMP })
    } else if !known().all(DataType::is_numeric) {
        None
    } else if known().any(DataType::is_floating) && known().any(DataType::is_decimal) {
        Some(DataType::Float64)
    } else if let Some(places) = known().map(places_of).collect::<Option<Vec<_>>>()
        && let Some((whole, scale)) = places.into_iter().reduce(|a, b| (a.0.max(b.0), a.1.max(b.1)))
        && whole.saturating_add(scale) > DIGITS_MAX
    {
        Some(wide_type(scale))
    } else {
        known().try_fold(first.clone(), |common, next| comparison_coercion(&common, next))
    }
}
