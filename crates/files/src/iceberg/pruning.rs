//! Tells from partitions and statistics that a manifest or a data file has no needed row.

use super::manifest::{ContentFile, Manifest};
use super::metadata::Metadata;
use super::partition::Transform;
use super::schema::{Field, Type};
use super::values::{Literal, decimal_of, to_array};
use crate::lake::pruning::Conditions;
use highwater_format::ranges::{Bound, ValueSet};
use std::ops::Range;

/// The buckets of a range of numbers are computed if it has at most so many.
const HASHED_MAX: i128 = 1024;

/// The conditions of a source, on columns and on the partitions that are made of them.
pub(super) struct FileFilter {
    columns: Vec<(Field, ValueSet)>,
    partitions: Vec<PartitionCondition>,
}

struct PartitionCondition {
    spec_id: i32,
    /// The index of the field in its spec.
    index: usize,
    kind: Type,
    needed: ValueSet,
}

impl FileFilter {
    /// The filter for `conditions` on `fields`.
    pub fn new(metadata: &Metadata, fields: &[Field], conditions: &Conditions) -> FileFilter {
        let columns = conditions.iter().map(|(index, needed)| (fields[*index].clone(), ValueSet::clone(needed)));
        // a uuid is read as text, but hashed and compared as bytes
        let columns = Vec::from_iter(columns.filter(|(field, _)| field.kind.name() != "uuid"));
        let mut partitions = Vec::new();
        for spec in &metadata.partition_specs {
            partitions.extend(spec.fields.iter().enumerate().filter_map(|(index, field)| {
                let (source, needed) = columns.iter().find(|(source, _)| source.id == field.source_id)?;
                let transform = Transform::parse(&field.transform)?;
                let kind = transform.result_type(&source.kind).ok()?;
                let needed = partitions_of(needed, transform, &source.kind)?;
                Some(PartitionCondition { spec_id: spec.spec_id, index, kind, needed })
            }));
        }
        FileFilter { columns, partitions }
    }

    /// The ids of the columns whose statistics it needs.
    pub fn column_ids(&self) -> Vec<i32> {
        self.columns.iter().map(|(field, _)| field.id).collect()
    }

    /// True if no partition of `manifest` is needed. Deletes apply only within their partitions, so this holds for them, too.
    pub fn excludes_manifest(&self, manifest: &Manifest) -> bool {
        self.excludes_partitions(manifest.spec_id, &|index, kind| {
            let summary = manifest.partitions.as_ref()?.get(index)?;
            let [min, max] = [&summary.lower_bound, &summary.upper_bound].map(|bytes| bound(bytes.as_ref()?, kind));
            Some(ValueSet::of_statistics(min, max, summary.contains_null))
        })
    }

    pub fn excludes(&self, file: &ContentFile) -> bool {
        let partition = |index: usize, kind: &Type| {
            let value = file.partition.get(index)?.as_ref();
            value.map_or(Some(Bound::Null), |value| bound(&value.to_bytes(kind), kind)).map(ValueSet::only)
        };
        self.excludes_partitions(file.spec_id, &partition)
            || self.columns.iter().any(|(field, needed)| needed.is_disjoint(&values_in(file, field)))
    }

    fn excludes_partitions(&self, spec_id: i32, values: &dyn Fn(usize, &Type) -> Option<ValueSet>) -> bool {
        let mut conditions = self.partitions.iter().filter(|condition| condition.spec_id == spec_id);
        conditions.any(|own| values(own.index, &own.kind).is_some_and(|values| own.needed.is_disjoint(&values)))
    }
}

/// False if the statistics show that the equality `deletes` match no row of `data`.
pub(super) fn may_delete_from(deletes: &ContentFile, data: &ContentFile, metadata: &Metadata) -> bool {
    let mut compared = deletes.equality_ids.iter().flatten().filter_map(|id| metadata.column(*id));
    !compared.any(|field| values_in(deletes, field).is_disjoint(&values_in(data, field)))
}

/// The values that `field` may have in `file`.
fn values_in(file: &ContentFile, field: &Field) -> ValueSet {
    let Some(details) = &file.details else { return ValueSet::all() };
    let nulls = details.null_counts.get(&field.id).copied();
    if nulls == Some(file.rows) {
        return ValueSet::only(Bound::Null);
    }
    let [min, max] = [&details.lower_bounds, &details.upper_bounds].map(|all| bound(all.get(&field.id)?, &field.kind));
    ValueSet::of_statistics(min, max, nulls != Some(0))
}

/// Decodes a value of type `kind`, or of the narrower type that its column had before.
fn bound(bytes: &[u8], kind: &Type) -> Option<Bound> {
    Some(match (kind.name(), bytes.len()) {
        ("boolean", 1) => Bound::Number((bytes[0] != 0).into()),
        ("int" | "long" | "date", 4) => Bound::Number(i32::from_le_bytes(bytes.try_into().ok()?).into()),
        ("long" | "timestamp" | "timestamptz", 8) => Bound::Number(i64::from_le_bytes(bytes.try_into().ok()?).into()),
        ("string", _) => Bound::Text(bytes.to_vec()),
        (_, 1..=16) if kind.decimal().is_some() => Bound::Number(decimal_of(bytes)),
        _ => return None,
    })
}

/// The partitions that `transform` may make of the `needed` values of type `kind`. None if they are not known.
fn partitions_of(needed: &ValueSet, transform: Transform, kind: &Type) -> Option<ValueSet> {
    let apply = |value: &Bound| {
        let literal = match value {
            Bound::Number(number) if kind.decimal().is_some() => Literal::Decimal(*number),
            Bound::Number(number) => Literal::Integer(i64::try_from(*number).ok()?),
            Bound::Text(text) => Literal::Text(String::from_utf8(text.clone()).ok()?),
            other => return Some(other.clone()),
        };
        Bound::of(&transform.apply(&to_array(Some(&literal), kind).ok()?).ok()?)
    };
    let mut partitions = Vec::new();
    for range in needed.ranges() {
        match (transform, &range.end) {
            (Transform::Void, _) => return None,
            (Transform::Identity, _) => partitions.push(range.clone()),
            (Transform::Bucket(_), _) => {
                for value in enumerate(range)? {
                    let bucket = apply(&value)?;
                    partitions.push(bucket.clone()..bucket.successor());
                }
            }
            (_, Bound::Number(end)) => {
                let after = apply(&Bound::Number(end - 1))?.successor();
                // early versions of Iceberg rounded times before 1970 up
                partitions.push(apply(&range.start)?..if *end <= 0 { after.successor() } else { after });
            }
            // a truncated string is not greater than the whole one
            (_, end) => partitions.push(apply(&range.start)?..end.clone()),
        }
    }
    Some(partitions.into_iter().collect())
}

/// The values in `range`, if they are few.
fn enumerate(range: &Range<Bound>) -> Option<Vec<Bound>> {
    match (&range.start, &range.end) {
        (Bound::Number(start), Bound::Number(end)) if end.saturating_sub(*start) <= HASHED_MAX => {
            Some((*start..*end).map(Bound::Number).collect())
        }
        (start, end) => (start.successor() == *end).then(|| vec![start.clone()]),
    }
}
