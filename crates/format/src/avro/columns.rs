//! Decodes Avro's binary encoding into columns of the types that are nearest to Avro's, which are then [converted](crate::conversion).
//!
//! Only the fields that the table declares are built, at every depth. The others are skipped by the schema, so they may be of any type,
//! also a recursive one. A field is found by its name or by an alias. A reader schema adds its aliases, and its defaults for fields that
//! the writer schema lacks.

use crate::avro::input::{Corrupt, Input, NO_BRANCH, TOO_LARGE};
use crate::avro::schema::{RecordField, Type, TypeId, Types};
use crate::avro::units::UnitGuess;
use crate::avro::values::encode_default;
use crate::column_mapping::ColumnMapping;
use crate::conversion::scalar::retype;
use crate::conversion::{Direction, TYPE_NAME, UNION, UUID, find, with_metadata};
use crate::declared::{find_field, parts, same_name, with_names};
use arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, FixedSizeBinaryArray, ListArray, MapArray, NullArray, PrimitiveArray,
    StringArray, StructArray,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, Decimal256Type, Field, FieldRef, Fields, Float32Type, Float64Type,
    Int32Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType, SchemaRef, TimeUnit, i256,
};
use arrow::error::ArrowError;
use highwater_core::batch::variant::replace_variant_types;
use highwater_core::error::{Error, Result};
use std::sync::Arc;

/// The schemas by which values are read.
pub(crate) struct Schemas {
    /// The schema of the values.
    pub writer: Arc<Types>,
    /// The schema that gives aliases and defaults.
    pub reader: Option<Arc<Types>>,
    /// True if times in milliseconds may be in microseconds, see [`UnitGuess`].
    pub takes_micros: bool,
}

/// Decodes values of one schema for one table.
pub(crate) struct RowDecoder {
    empty: Column,
    /// Makes rows of the columns that [`RowDecoder::decode`] returns.
    pub mapping: ColumnMapping,
}

impl RowDecoder {
    /// Matches the columns of `table` with the writer schema, which is a record or a union of records.
    pub(crate) fn new(schemas: &Schemas, table: &SchemaRef, direction: Direction) -> Result<Self> {
        if !schemas.writer.has_records() {
            return Err(Error::data("the schema is not an Avro record"));
        }
        let wanted = replace_variant_types(&DataType::Struct(with_names(table).fields().clone()), &DataType::Utf8);
        let empty = schemas.column("", schemas.writer.root(), &wanted, schemas.reader.as_ref().map(|own| own.root()));
        Ok(RowDecoder { mapping: ColumnMapping::of_row(&empty.field, table, direction)?, empty })
    }

    /// Decodes `blocks`, each with its number of values, into the columns that the mapping reads. A block must end where its values do.
    pub(crate) fn decode<'a>(&self, blocks: impl Iterator<Item = (&'a [u8], usize)>) -> Result<Vec<ArrayRef>, String> {
        let mut row = self.empty.clone();
        let mut rows = 0;
        for (bytes, count) in blocks {
            let mut input = Input::of_block(bytes, count)?;
            (0..count).try_for_each(|_| row.read(&mut input))?;
            if !input.rest().is_empty() {
                return Err("there are trailing bytes after the value".into());
            }
            rows += count;
        }
        let row = row.finish(rows, None).map_err(|error| crate::reason(&error))?;
        Ok(self.mapping.reads().iter().map(|index| Arc::clone(row.as_struct().column(*index))).collect())
    }
}

/// A column, or a nested part of one, that is being decoded.
#[derive(Clone)]
struct Column {
    field: FieldRef,
    values: Values,
}

/// The values so far. Where a value is NULL they have a placeholder.
#[derive(Clone)]
enum Values {
    Skipped(Arc<Types>, TypeId),
    Boolean(Vec<bool>),
    Int(Vec<i32>),
    Long(Vec<i64>),
    /// Times in microseconds, from numbers in either unit.
    MillisOrMicros(Vec<i64>, UnitGuess),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Decimal(Vec<i128>, Option<usize>),
    WideDecimal(Vec<i256>, Option<usize>),
    Duration(Vec<IntervalMonthDayNano>),
    Uuid(Vec<u8>),
    Bytes(Texts, Option<usize>),
    Enum(Texts, Arc<[String]>),
    /// An array or a map: its offsets, and the parts of an element.
    Repeated(Vec<i32>, Vec<Column>),
    /// The writer's fields, and the reader's that it lacks.
    Record(Vec<Column>, Defaults),
    /// A union of one type and at most `null`, with their indexes.
    Optional {
        index: i64,
        null: Option<i64>,
        is_valid: Vec<bool>,
        inner: Box<Column>,
    },
    /// The branches but `null` with their indexes, and each row's index.
    Union {
        branches: Vec<(i64, Column)>,
        null: Option<i64>,
        picks: Vec<i64>,
    },
}

/// Fields, each with its encoded default.
type Defaults = Vec<(Arc<[u8]>, Column)>;

/// Values of variable length.
#[derive(Clone)]
struct Texts {
    offsets: Vec<i32>,
    bytes: Vec<u8>,
}

impl Schemas {
    /// Makes the empty column for the writer's type `id`, with the parts that `wanted` has. `expected` is its type in the reader schema.
    fn column(&self, name: &str, id: TypeId, wanted: &DataType, expected: Option<TypeId>) -> Column {
        let types = &self.writer;
        let field = |data_type| Field::new(name, data_type, true);
        let labelled = |data_type| with_metadata(field(data_type), TYPE_NAME, types.display(id));
        let counterpart = self.reader.as_ref().zip(expected).and_then(|(own, root)| own.counterpart(root, types, id));
        let element = |name, id, part: usize| {
            let wanted = parts(wanted).get(part).map_or(&DataType::Null, |part| part.data_type());
            let expected = match counterpart {
                Some(Type::Array(inner) | Type::Map(inner)) => Some(*inner),
                _ => None,
            };
            self.column(name, id, wanted, expected)
        };
        if let Some(branch) = self.branch_of(id, wanted).filter(|_| !name.is_empty()) {
            // a record of one field has the bytes of that field
            let branches = vec![self.column(branch.name(), id, branch.data_type(), expected)];
            return Column {
                field: Arc::new(field(struct_of(&branches))),
                values: Values::Record(branches, Vec::new()),
            };
        }
        let (field, values) = match types.get(id) {
            Type::Array(items) => {
                let items = element("item", *items, 0);
                (labelled(DataType::List(Arc::clone(&items.field))), Values::Repeated(vec![0], vec![items]))
            }
            Type::Map(values) => {
                let key = Arc::new(Field::new("key", DataType::Utf8, false));
                let pair = vec![
                    Column { field: key, values: Values::Bytes(Texts::new(), None) },
                    element("value", *values, 1),
                ];
                let entries = Field::new("entries", struct_of(&pair), false);
                (labelled(DataType::Map(Arc::new(entries), false)), Values::Repeated(vec![0], pair))
            }
            Type::Record(fields) => {
                let expected = if let Some(Type::Record(fields)) = counterpart { fields.as_slice() } else { &[] };
                let (columns, defaults) = self.record(fields, &fields_of(wanted), expected);
                let all = columns.iter().chain(defaults.iter().map(|(_, column)| column));
                (labelled(struct_of(all)), Values::Record(columns, defaults))
            }
            Type::Union(all) if all.iter().all(|id| types.is_null(*id)) => return self.skipped(name, id),
            Type::Union(all) => {
                let null = (0..).zip(all).find(|(_, id)| types.is_null(**id)).map(|(index, _)| index);
                let others: Vec<(i64, TypeId)> =
                    (0..).zip(all.iter().copied()).filter(|(_, id)| !types.is_null(*id)).collect();
                if let [(index, only)] = others[..] {
                    let inner = Box::new(self.column(name, only, wanted, expected));
                    let field = Arc::clone(&inner.field);
                    return Column { field, values: Values::Optional { index, null, is_valid: Vec::new(), inner } };
                }
                let wanted_fields = fields_of(wanted);
                let by_branch = wanted_fields.iter().any(|field| types.names_branch(all, field.name()));
                let branch = |(index, id): (i64, TypeId)| {
                    let name = types.branch_name(all, id);
                    let own = find(&wanted_fields, name).map(|index| wanted_fields[index].data_type());
                    let wanted = if by_branch { own } else { Some(wanted) };
                    (index, wanted.map_or_else(|| self.skipped(name, id), |own| self.column(name, id, own, expected)))
                };
                let branches: Vec<(i64, Column)> = others.into_iter().map(branch).collect();
                let field = labelled(struct_of(branches.iter().map(|(_, column)| column)));
                let field = if by_branch { field } else { with_metadata(field, UNION, "") };
                (field, Values::Union { branches, null, picks: Vec::new() })
            }
            Type::FixedUuid => {
                (with_metadata(field(DataType::FixedSizeBinary(16)), UUID, ""), Values::Uuid(Vec::new()))
            }
            scalar => {
                let (data_type, values) = self.scalar(id, scalar, wanted);
                (field(data_type), values)
            }
        };
        Column { field: Arc::new(field), values }
    }

    /// The field for type `id` if `wanted` is a ROW of branches: a later version of the schema has made the type one of several.
    fn branch_of(&self, id: TypeId, wanted: &DataType) -> Option<FieldRef> {
        let wanted = fields_of(wanted);
        match self.writer.get(id) {
            Type::Union(_) | Type::Null => return None,
            Type::Record(fields) if fields.iter().any(|field| find(&wanted, &field.name).is_some()) => return None,
            _ => {}
        }
        let index =
            find(&wanted, self.writer.branch_name(&[id], id)).or_else(|| find(&wanted, self.writer.full_name(id)?))?;
        let is_record = matches!(self.writer.get(id), Type::Record(_));
        (is_record == matches!(wanted[index].data_type(), DataType::Struct(_))).then(|| Arc::clone(&wanted[index]))
    }

    fn scalar(&self, id: TypeId, kind: &Type, wanted: &DataType) -> (DataType, Values) {
        use DataType as T;
        use TimeUnit::{Microsecond, Millisecond};
        let data_type = match (kind, kind.arrow_type()) {
            // a time may be read as its number
            (Type::Integer { is_long, .. }, _) if wanted.is_numeric() => {
                if *is_long {
                    T::Int64
                } else {
                    T::Int32
                }
            }
            (Type::Decimal { is_logical: false, .. }, _) if *wanted == T::Binary => T::Binary,
            // the column's precision is checked; writers do not always keep to their own
            (_, T::Decimal128(_, scale)) if wanted.is_decimal() => T::Decimal128(38, scale),
            (_, T::Timestamp(Millisecond, zone)) if self.takes_micros => {
                return (T::Timestamp(Microsecond, zone), Values::MillisOrMicros(Vec::new(), UnitGuess::new(true)));
            }
            (_, T::Time32(Millisecond)) if self.takes_micros => {
                return (T::Time64(Microsecond), Values::MillisOrMicros(Vec::new(), UnitGuess::new(false)));
            }
            (_, data_type) => data_type,
        };
        let values = match (kind, &data_type) {
            (Type::Boolean, _) => Values::Boolean(Vec::new()),
            (Type::Integer { is_long: false, .. }, _) => Values::Int(Vec::new()),
            (Type::Integer { .. }, _) => Values::Long(Vec::new()),
            (Type::Float, _) => Values::Float(Vec::new()),
            (Type::Double, _) => Values::Double(Vec::new()),
            (Type::Decimal { size, .. }, T::Decimal128(..)) => Values::Decimal(Vec::new(), *size),
            (Type::Decimal { size, .. }, T::Decimal256(..)) => Values::WideDecimal(Vec::new(), *size),
            (Type::Bytes { size } | Type::Decimal { size, .. }, _) => Values::Bytes(Texts::new(), *size),
            (Type::String { .. }, _) => Values::Bytes(Texts::new(), None),
            (Type::Enum { symbols }, _) => Values::Enum(Texts::new(), symbols.as_slice().into()),
            (Type::Duration, _) => Values::Duration(Vec::new()),
            _ => Values::Skipped(Arc::clone(&self.writer), id),
        };
        (data_type, values)
    }

    fn skipped(&self, name: &str, id: TypeId) -> Column {
        let field = Arc::new(Field::new(name, DataType::Null, true));
        Column { field, values: Values::Skipped(Arc::clone(&self.writer), id) }
    }

    /// Makes the columns for a record's `fields`, and those for `wanted` fields that only the reader's `expected` ones have a default for.
    fn record(&self, fields: &[RecordField], wanted: &Fields, expected: &[RecordField]) -> (Vec<Column>, Defaults) {
        let mut columns: Vec<Column> = fields.iter().map(|field| self.skipped(&field.name, field.kind)).collect();
        let mut defaults = Vec::new();
        for column in wanted {
            let name = column.name();
            let position =
                |fields: &[RecordField]| find_field(fields.iter().map(|field| field.name.as_str()), column, wanted);
            let expected = position(expected).map(|index| &expected[index]);
            let make = |name: &str, field: &RecordField| {
                self.column(name, field.kind, column.data_type(), expected.map(|own| own.kind))
            };
            let is_alias = |field: &RecordField| {
                field.aliases.iter().any(|alias| same_name(alias, name))
                    || expected.is_some_and(|own| own.aliases.contains(&field.name))
            };
            if let Some(index) = position(fields) {
                columns[index] = make(&fields[index].name, &fields[index]);
            } else if let Some(index) = fields.iter().position(is_alias) {
                columns[index] = make(name, &fields[index]);
            } else if let Some((reader, own)) = self.reader.as_ref().zip(expected)
                && let Some(bytes) = encode_default(reader, own)
            {
                let schemas = Schemas { writer: Arc::clone(reader), reader: None, takes_micros: false };
                defaults.push((bytes.into(), schemas.column(name, own.kind, column.data_type(), None)));
            }
        }
        (columns, defaults)
    }
}

fn fields_of(data_type: &DataType) -> Fields {
    if let DataType::Struct(fields) = data_type { fields.clone() } else { Fields::empty() }
}

fn struct_of<'a>(columns: impl IntoIterator<Item = &'a Column>) -> DataType {
    DataType::Struct(columns.into_iter().map(|column| Arc::clone(&column.field)).collect())
}

impl Column {
    fn read(&mut self, input: &mut Input) -> Result<(), Corrupt> {
        match &mut self.values {
            Values::Skipped(types, id) => input.skip(types, *id, 0)?,
            Values::Boolean(values) => values.push(input.array()? != [0]),
            Values::Int(values) => values.push(i32::try_from(input.long()?).map_err(|_| TOO_LARGE)?),
            Values::Long(values) => values.push(input.long()?),
            Values::MillisOrMicros(values, unit) => values.push(unit.micros(input.long()?)?),
            Values::Float(values) => values.push(f32::from_le_bytes(input.array()?)),
            Values::Double(values) => values.push(f64::from_le_bytes(input.array()?)),
            Values::Decimal(values, size) => values.push(i128::from_be_bytes(extend_sign(input.sized(*size)?)?)),
            Values::WideDecimal(values, size) => values.push(i256::from_be_bytes(extend_sign(input.sized(*size)?)?)),
            Values::Duration(values) => {
                let months = i32::try_from(u32::from_le_bytes(input.array()?)).map_err(|_| TOO_LARGE)?;
                let days = i32::try_from(u32::from_le_bytes(input.array()?)).map_err(|_| TOO_LARGE)?;
                let millis = i64::from(u32::from_le_bytes(input.array()?));
                values.push(IntervalMonthDayNano::new(months, days, millis * 1_000_000));
            }
            Values::Uuid(bytes) => bytes.extend(input.array::<16>()?),
            Values::Bytes(texts, size) => texts.push(input.sized(*size)?)?,
            Values::Enum(texts, symbols) => {
                texts.push(symbols.get(input.length()?).ok_or("it has a symbol that its enum lacks")?.as_bytes())?;
            }
            Values::Repeated(offsets, parts) => {
                let count = input.each_element(|input| parts.iter_mut().try_for_each(|part| part.read(input)))?;
                offsets.push(i32::try_from(offsets[offsets.len() - 1] as usize + count).map_err(|_| TOO_LARGE)?);
            }
            Values::Record(fields, defaults) => {
                fields.iter_mut().try_for_each(|field| field.read(input))?;
                defaults.iter_mut().try_for_each(|(bytes, field)| field.read(&mut Input::new(bytes)))?;
            }
            Values::Optional { index, null, is_valid, inner } => {
                let found = input.long()?;
                is_valid.push(found == *index);
                if found == *index {
                    return inner.read(input);
                }
                null.filter(|null| *null == found).ok_or(NO_BRANCH)?;
                inner.push_placeholder();
            }
            Values::Union { branches, null, picks } => {
                let found = input.long()?;
                if *null != Some(found) && branches.iter().all(|(index, _)| *index != found) {
                    return Err(NO_BRANCH);
                }
                picks.push(found);
                for (index, branch) in branches {
                    if *index == found { branch.read(input)? } else { branch.push_placeholder() }
                }
            }
        }
        Ok(())
    }

    fn push_placeholder(&mut self) {
        match &mut self.values {
            Values::Skipped(..) => {}
            Values::Boolean(values) => values.push(false),
            Values::Int(values) => values.push(0),
            Values::Long(values) | Values::MillisOrMicros(values, _) => values.push(0),
            Values::Float(values) => values.push(0.0),
            Values::Double(values) => values.push(0.0),
            Values::Decimal(values, _) => values.push(0),
            Values::WideDecimal(values, _) => values.push(i256::ZERO),
            Values::Duration(values) => values.push(IntervalMonthDayNano::ZERO),
            Values::Uuid(bytes) => bytes.extend([0; 16]),
            Values::Bytes(Texts { offsets, .. }, _)
            | Values::Enum(Texts { offsets, .. }, _)
            | Values::Repeated(offsets, _) => {
                offsets.push(offsets[offsets.len() - 1]);
            }
            Values::Record(fields, defaults) => {
                fields.iter_mut().chain(defaults.iter_mut().map(|(_, field)| field)).for_each(Column::push_placeholder);
            }
            Values::Optional { is_valid, inner, .. } => {
                is_valid.push(false);
                inner.push_placeholder();
            }
            Values::Union { branches, picks, .. } => {
                picks.push(-1);
                branches.iter_mut().for_each(|(_, branch)| branch.push_placeholder());
            }
        }
    }

    /// Makes the array of the `rows` values, which are NULL where `nulls` are.
    fn finish(self, rows: usize, nulls: Option<NullBuffer>) -> Result<ArrayRef, ArrowError> {
        fn primitive<T: ArrowPrimitiveType>(
            values: Vec<T::Native>,
            nulls: Option<NullBuffer>,
            to: &DataType,
        ) -> Result<ArrayRef, ArrowError> {
            retype(&PrimitiveArray::<T>::try_new(values.into(), nulls)?, to)
        }
        let to = self.field.data_type();
        let row = |columns, nulls| StructArray::try_new_with_length(fields_of(to), columns, nulls, rows);
        Ok(match self.values {
            Values::Skipped(..) => Arc::new(NullArray::new(rows)),
            Values::Boolean(values) => Arc::new(BooleanArray::new(values.into(), nulls)),
            Values::Int(values) => primitive::<Int32Type>(values, nulls, to)?,
            Values::Long(values) | Values::MillisOrMicros(values, _) => primitive::<Int64Type>(values, nulls, to)?,
            Values::Float(values) => primitive::<Float32Type>(values, nulls, to)?,
            Values::Double(values) => primitive::<Float64Type>(values, nulls, to)?,
            Values::Decimal(values, _) => primitive::<Decimal128Type>(values, nulls, to)?,
            Values::WideDecimal(values, _) => primitive::<Decimal256Type>(values, nulls, to)?,
            Values::Duration(values) => primitive::<IntervalMonthDayNanoType>(values, nulls, to)?,
            Values::Uuid(bytes) => Arc::new(FixedSizeBinaryArray::try_new(16, bytes.into(), nulls)?),
            Values::Bytes(Texts { offsets, bytes }, _) | Values::Enum(Texts { offsets, bytes }, _) => {
                let offsets = OffsetBuffer::new(offsets.into());
                if *to == DataType::Binary {
                    return Ok(Arc::new(BinaryArray::try_new(offsets, bytes.into(), nulls)?));
                }
                let invalid = |_| ArrowError::ParseError(format!("a string of \"{}\" is not UTF-8", self.field.name()));
                Arc::new(StringArray::try_new(offsets, bytes.into(), nulls).map_err(invalid)?)
            }
            Values::Repeated(offsets, parts) => {
                let count = offsets[offsets.len() - 1] as usize;
                let offsets = OffsetBuffer::new(offsets.into());
                let item = Arc::clone(&parts[0].field);
                let mut parts: Vec<_> =
                    parts.into_iter().map(|part| part.finish(count, None)).collect::<Result<_, _>>()?;
                if let DataType::Map(entries, _) = to {
                    let pairs = StructArray::try_new(fields_of(entries.data_type()), parts, None)?;
                    return Ok(Arc::new(MapArray::try_new(Arc::clone(entries), offsets, pairs, nulls, false)?));
                }
                Arc::new(ListArray::try_new(item, offsets, parts.remove(0), nulls)?)
            }
            Values::Record(fields, defaults) => {
                let fields = fields.into_iter().chain(defaults.into_iter().map(|(_, field)| field));
                Arc::new(row(fields.map(|field| field.finish(rows, nulls.clone())).collect::<Result<_, _>>()?, nulls)?)
            }
            // the placeholders of an enclosing NULL are not valid either
            Values::Optional { is_valid, inner, .. } => {
                inner.finish(rows, Some(NullBuffer::from(is_valid)).filter(|nulls| nulls.null_count() > 0))?
            }
            Values::Union { branches, null, picks } => {
                let finish = |(index, branch): (i64, Column)| {
                    branch.finish(rows, Some(picks.iter().map(|pick| *pick == index).collect()))
                };
                let nulls = picks.iter().map(|pick| *pick >= 0 && Some(*pick) != null).collect();
                Arc::new(row(branches.into_iter().map(finish).collect::<Result<_, _>>()?, Some(nulls))?)
            }
        })
    }
}

impl Texts {
    fn new() -> Self {
        Texts { offsets: vec![0], bytes: Vec::new() }
    }

    fn push(&mut self, value: &[u8]) -> Result<(), Corrupt> {
        self.bytes.extend_from_slice(value);
        self.offsets.push(i32::try_from(self.bytes.len()).map_err(|_| "a column has more than 2 GiB")?);
        Ok(())
    }
}

/// Brings an integer in big-endian two's complement to `N` bytes.
fn extend_sign<const N: usize>(bytes: &[u8]) -> Result<[u8; N], Corrupt> {
    let sign = if bytes.first().is_some_and(|first| first & 0x80 != 0) { 0xff } else { 0 };
    let (extra, kept) = bytes.split_at(bytes.len().saturating_sub(N));
    let mut extended = [sign; N];
    extended[N - kept.len()..].copy_from_slice(kept);
    let fits = extra.iter().all(|byte| *byte == sign) && (extended[0] ^ sign) & 0x80 == 0;
    if fits { Ok(extended) } else { Err(TOO_LARGE) }
}
