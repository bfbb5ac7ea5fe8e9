//! Compares the mirrored tables of a plan with their stored schemas, and finds the changes that their copies need (ADR 63).

use crate::backfill::Resyncs;
use crate::backfill::sink_keys::can_replace_contents;
use crate::changed_sinks::{forget_delivery, has_unpublished};
use crate::tables::AWAITED_SNAPSHOT;
use highwater_checkpoint::manifest::Manifest;
use highwater_checkpoint::schemas::{CopyStatus, StoredCopies, StoredCopy};
use highwater_checkpoint::store::Store;
use highwater_connector::SplitStart;
use highwater_connector::catalog::{Rename, qualified};
use highwater_connector::schema_change::{ColumnSchema, Difference, Resync, SchemaChange, TableSchema};
use highwater_core::error::{Error, Result};
use highwater_core::time::Watermark;
use highwater_plan::mirrors::Mirror;
use highwater_plan::{Plan, SinkStep, SourceStep};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;
use tracing::{info, warn};

/// Limit for the copies that are remembered although they are no longer written.
const FORMER_COPIES_MAX: usize = 10_000;

/// A mirrored table in the plan.
struct Planned<'a> {
    mirror: &'a Mirror,
    table: (String, String),
    schema: &'a TableSchema,
    source: &'a SourceStep,
    sink: &'a SinkStep,
    /// The name of the sink's step.
    step: &'a String,
    table_name: &'a str,
    /// True if the copy can be compared with the table and repaired.
    is_comparable: bool,
    /// True if no other sink reads the table.
    is_only_sink: bool,
}

impl<'a> Planned<'a> {
    fn all(plan: &'a Plan, mirror: &'a Mirror) -> Vec<Self> {
        let sources: BTreeMap<&String, &SourceStep> = plan.sources().map(|(_, step)| (&step.table, step)).collect();
        let sinks: BTreeMap<_, _> = plan.sinks().map(|(id, step)| (&step.table, (id, step))).collect();
        let mut sink_counts = vec![0; plan.steps.len()];
        plan.sinks().flat_map(|(id, _)| plan.sources_of(id)).for_each(|source| sink_counts[source] += 1);
        let planned = plan.copies.iter().filter_map(|copy| {
            let &(id, sink) = sinks.get(&copy.sink)?;
            Some(Planned {
                mirror,
                table: (copy.table.schema.clone(), copy.table.name.clone()),
                schema: mirror.schemas.get(&copy.source)?,
                source: sources.get(&copy.source).copied()?,
                sink,
                step: &plan.steps[id].name,
                table_name: copy.into.get("table-name").map_or("", |option| &option.text),
                is_comparable: copy.comparison_obstacle().is_none(),
                is_only_sink: plan.sources_of(id).into_iter().all(|source| sink_counts[source] == 1),
            })
        });
        planned.collect()
    }

    /// False if the table keeps no rows with which a snapshot could be compared.
    fn can_resync(&self) -> bool {
        self.source.source.gives().newest(&self.source.key) && !self.source.source.skips_earlier_rows()
    }
}

/// The schema changes with which a generation starts.
#[derive(Default)]
pub struct ChangedSchemas {
    /// The generation that makes the changes.
    pub generation: u64,
    accepts_gap: bool,
    /// The copies as earlier generations have stored them.
    pub before: StoredCopies,
    /// The mirrors' target tables, with their current schemas and the schema changes that are not yet applied.
    pub now: StoredCopies,
    /// The sinks whose targets may have rows that no state knows of.
    pub with_unknown_rows: Vec<String>,
    /// The sinks whose copies keep their rows until a snapshot replaces them all.
    pub replaced: BTreeSet<String>,
    pub(crate) resyncs: Resyncs,
    /// The tables that may be absent although their copies are written again, because a later start would repeat that.
    pub(crate) rewritten_later: BTreeSet<String>,
}

impl ChangedSchemas {
    /// Finds the changes. It removes the copies that are filled again from `manifest`, the checkpoint that is restored.
    pub(crate) fn find(
        plan: &Plan,
        store: &Store,
        generation: u64,
        mut manifest: Option<&mut Manifest>,
        accepts_gap: bool,
    ) -> Result<Self> {
        if plan.mirrors.is_empty() {
            return Ok(Self::default());
        }
        let before = StoredCopies::read(store, generation)?;
        let mut found = Self { generation, accepts_gap, now: before.clone(), before, ..Self::default() };
        for mirror in &plan.mirrors {
            let tables = Planned::all(plan, mirror);
            let renames = found.read_renames(mirror, manifest.as_deref())?;
            for table in &tables {
                found
                    .compare(table, &renames, manifest.as_deref_mut())
                    .map_err(|error| error.within(format!("table {}", qualified(&table.table))))?;
            }
            found.abandon_others(mirror, &tables, manifest.as_deref());
        }
        found.forget_oldest();
        Ok(found)
    }

    /// The logged renames since the checkpoint. The log is read only if a name has disappeared.
    fn read_renames(&self, mirror: &Mirror, manifest: Option<&Manifest>) -> Result<Vec<Rename>> {
        let has_lost_name = |copy: &&StoredCopy| {
            let lacks_column = |now: &TableSchema| {
                copy.schema.columns.iter().any(|old| !now.has_column(&old.name))
                    || copy.schema.generated_columns.iter().any(|old| !now.generated_columns.contains(old))
            };
            mirror.declares(&copy.source) && mirror.schemas.get(&copy.source).is_none_or(lacks_column)
        };
        let affected = self.before.copies.values().filter(has_lost_name);
        let splits: Vec<SplitStart> = affected.flat_map(|copy| splits_of(manifest, &copy.source)).collect();
        if splits.is_empty() { Ok(Vec::new()) } else { mirror.catalog.renames(&splits) }
    }

    /// The sink step that wrote the copy of `table` before the table was renamed.
    fn find_former_name(&self, table: &Planned, renames: &[Rename]) -> Option<String> {
        let has_own_copy = self.before.copies.get(table.step).is_some_and(|copy| copy.status != CopyStatus::Gone);
        if has_own_copy
            || !table.can_resync()
            || !table.sink.sink.evolution().is_some_and(|target| target.renames_tables())
        {
            return None;
        }
        let is_same_table = |copy: &StoredCopy| match table.schema.id {
            Some(_) => copy.schema.id == table.schema.id,
            None => follow_renames(renames, &copy.table.1, "").0 == table.table.1,
        };
        let found = self.before.copies.iter().find(|(_, copy)| {
            copy.status == CopyStatus::Written
                && table.mirror.declares(&copy.source)
                && !table.mirror.versions.contains_key(&copy.table)
                && is_same_table(copy)
        });
        found.map(|(step, _)| step.clone())
    }

    fn compare(&mut self, table: &Planned, renames: &[Rename], manifest: Option<&mut Manifest>) -> Result<()> {
        let splits = splits_of(manifest.as_deref(), &table.source.table);
        let former_step = self.find_former_name(table, renames);
        let stored = match &former_step {
            Some(step) => self.before.copies.get(step),
            None => self.before.copies.get(table.step).filter(|copy| table.sink.target.has_name(&copy.target)),
        };
        let target_name = table.sink.sink.evolution().and_then(|target| target.target_name());
        let mut copy = StoredCopy {
            source: table.source.table.clone(),
            table: table.table.clone(),
            target: table.sink.target.name.clone(),
            table_name: target_name.unwrap_or_else(|| table.table_name.to_owned()),
            schema: table.schema.clone(),
            status: CopyStatus::Written,
            ..stored.cloned().unwrap_or_default()
        };
        let Some(stored) = stored else {
            if !splits.is_empty() {
                // An earlier release or another store has begun the copy, so its types may be out of date.
                copy.pending
                    .extend(table.schema.columns.iter().map(|column| SchemaChange::WidenColumn(column.name.clone())));
                copy.changed_in = self.generation;
                copy.resync_from = self.generation;
                for column in manifest.as_deref().map(|manifest| retyped_in_state(manifest, table)).unwrap_or_default()
                {
                    copy.pending.insert(SchemaChange::ChangeType(column));
                    self.resyncs.insert(copy.source.clone(), Resync::Rewrite);
                }
            }
            self.now.copies.insert(table.step.clone(), copy);
            return Ok(());
        };
        let Difference { changes, resync, gap } = find_difference(stored, table, renames, &splits);
        let source = &table.source.source;
        let may_pass_gap = self.accepts_gap || source.snapshots_after_gap() || source.wants_new_snapshot(&splits);
        if let Some(event) = gap.filter(|_| !splits.is_empty() && table.can_resync() && !may_pass_gap) {
            return Err(Error::gap(format!("{event}, and the log does not say how that changed the rows"))
                .help("take a new snapshot by raising 'scan.snapshot.version', or remove 'scan.on-gap' = 'fail'"));
        }
        let restored = manifest.as_ref().map_or(self.generation, |manifest| manifest.generation);
        let was_absent = splits.iter().any(|split| split.name == AWAITED_SNAPSHOT);
        let unfinished = match stored.status {
            _ if former_step.is_some() => Resync::Refill,
            CopyStatus::Gone => Resync::Refill,
            CopyStatus::Abandoned if splits.is_empty() => Resync::Refill,
            _ if was_absent && stored.is_rewritten_later => stored.resync.max(Resync::Rewrite),
            _ if restored >= stored.changed_in => Resync::None,
            _ if restored >= stored.resync_from => stored.resync,
            _ => stored.resync.max(Resync::Rewrite),
        };
        let mut resync = if table.can_resync() { resync.max(unfinished) } else { Resync::None };
        if resync != Resync::None || !changes.is_empty() {
            copy.changed_in = self.generation;
            copy.resync_from = restored;
            copy.resync = resync;
            copy.is_rewritten_later &= was_absent;
            copy.is_replaced &= unfinished == Resync::Refill;
        }
        copy.pending.extend(changes);
        copy.former_columns.extend(stored.schema.columns.iter().map(|column| column.name.clone()));
        copy.former_columns.retain(|name| !table.schema.has_column(name));
        note_stale_columns(&mut copy, &stored.schema, table);
        if let Some(step) = &former_step {
            copy.pending.insert(SchemaChange::RenameTable(stored.table_name.clone()));
            self.now.copies.entry(step.clone()).and_modify(|former| former.status = CopyStatus::Gone);
        }
        let is_altered = table.sink.sink.evolution().is_some();
        if resync == Resync::Refill && is_altered {
            if copy.pending.contains(&SchemaChange::ChangeKey) || !table.is_comparable || copy.is_replaced {
                copy.pending.insert(SchemaChange::DeleteRows);
                // only a run that resumes has a backfill
                copy.is_replaced = manifest.is_some() && can_replace_contents(table.sink);
                self.replaced.extend(copy.is_replaced.then(|| table.sink.table.clone()));
            } else {
                self.with_unknown_rows.push(table.sink.table.clone());
            }
            manifest.into_iter().for_each(|manifest| forget_copy(manifest, table));
        } else if resync == Resync::Rewrite && !is_altered {
            resync = Resync::Compare;
        }
        if (resync == Resync::Rewrite || self.replaced.contains(&table.sink.table)) && table.is_only_sink {
            copy.is_rewritten_later = true;
            self.rewritten_later.insert(copy.source.clone());
        }
        self.resyncs.insert(copy.source.clone(), resync);
        self.now.copies.insert(table.step.clone(), copy);
        Ok(())
    }

    /// Notes the copies of `mirror` that are not among its `tables` any more.
    fn abandon_others(&mut self, mirror: &Mirror, tables: &[Planned], manifest: Option<&Manifest>) {
        let mut drops = Vec::new();
        for (step, copy) in &mut self.now.copies {
            if !mirror.declares(&copy.source) || mirror.schemas.contains_key(&copy.source) {
                continue;
            }
            let (schema, name) = &copy.table;
            if copy.status == CopyStatus::Written {
                info!("table {} is no longer copied into '{}'", qualified(&copy.table), copy.target);
                copy.status = CopyStatus::Abandoned;
                let positions = splits_of(manifest, &copy.source);
                if mirror.catalog.infers_tables() && manifest.is_some_and(|manifest| has_unpublished(manifest, step)) {
                    warn!(
                        "the last rows of {} may not be in its copy, so it is read again when it returns, which repeats rows",
                        qualified(&copy.table)
                    );
                } else if mirror.catalog.infers_tables() && !positions.is_empty() {
                    copy.positions = positions;
                }
            }
            let is_dropped = (mirror.is_wanted)(schema, name, true) && !mirror.versions.contains_key(&copy.table);
            let is_free = || tables.iter().all(|table| !table.sink.target.has_name(&copy.target));
            if mirror.drops && is_dropped && copy.status == CopyStatus::Abandoned && !tables.is_empty() && is_free() {
                drops.push(SchemaChange::DropTable(copy.table_name.clone()));
                copy.status = CopyStatus::Gone;
            }
        }
        if let Some(first) = tables.first().and_then(|table| self.now.copies.get_mut(table.step)) {
            first.pending.extend(drops);
        }
    }

    fn forget_oldest(&mut self) {
        let former = self.now.copies.iter().filter(|(_, copy)| copy.status != CopyStatus::Written);
        let by_age: BTreeSet<(u64, String)> = former.map(|(step, copy)| (copy.changed_in, step.clone())).collect();
        for (_, step) in by_age.iter().rev().skip(FORMER_COPIES_MAX) {
            self.now.copies.remove(step);
        }
    }

    /// True if no copy has to be altered or written again.
    pub(crate) fn are_none(&self) -> bool {
        // 0.4.0 has not stored the generated columns, and learning of them alters no copy. Nor does a new default.
        let copied_parts = |stored: &StoredCopies| {
            let mut stored = stored.clone();
            for copy in stored.copies.values_mut() {
                copy.schema.generated_columns.clear();
                copy.schema.columns.iter_mut().for_each(|column| column.altered_by.clear());
            }
            stored
        };
        copied_parts(&self.now) == copied_parts(&self.before)
            && self.now.copies.values().all(|copy| copy.pending_changes().is_empty())
    }
}

/// Notes the former columns of `copy` that have become generated ones since the schema `before`. Their values in the copy would pass for
/// those of the table.
fn note_stale_columns(copy: &mut StoredCopy, before: &TableSchema, table: &Planned) {
    copy.stale_columns.retain(|name| copy.former_columns.contains(name));
    for name in &table.schema.generated_columns {
        if copy.former_columns.contains(name) && !before.generated_columns.contains(name) {
            let is_altered = table.sink.sink.evolution().is_some();
            let effect = if is_altered { "loses its earlier values" } else { "may keep values that are out of date" };
            let (schema, table) = &table.table;
            warn!(
                "column \"{name}\" of table {schema}.{table} is now generated, so it is no longer copied, and the copy {effect}"
            );
            copy.stale_columns.insert(name.clone());
        }
    }
}

/// The changes of `table` since `stored`, as far as its mirror applies them.
fn find_difference(stored: &StoredCopy, table: &Planned, renames: &[Rename], splits: &[SplitStart]) -> Difference {
    let mut before = stored.schema.clone();
    if table.mirror.catalog.notices_rewrites(splits) {
        for old in &mut before.columns {
            let same = table.schema.columns.iter().find(|new| new.id == old.id && new.source_type == old.source_type);
            same.iter().for_each(|new| old.altered_by.clone_from(&new.altered_by));
        }
    }
    if table.mirror.keeps_removed_rows {
        let kept = table.schema.partitions.iter().filter(|(id, _)| stored.schema.partitions.contains_key(*id));
        before.partitions = kept.map(|(id, partition)| (id.clone(), partition.clone())).collect();
    }
    let present_name = |column: &str| follow_renames(renames, &stored.table.1, column).1;
    let mut difference = Difference::between(&before, table.schema, &present_name);
    for returned in stored.former_columns.iter().filter(|name| table.schema.has_column(name)) {
        difference.replace_column(returned, table.schema);
    }
    // A target that ignores case would give a new column the values of a dropped one whose name differs only in case.
    let dropped = before.columns.iter().map(|old| &old.name).chain(&stored.former_columns);
    for from in dropped.filter(|name| !table.schema.has_column(name)) {
        let mut added = table.schema.columns.iter().map(|new| &new.name).filter(|name| !before.has_column(name));
        let Some(to) = added.find(|name| name.to_lowercase() == from.to_lowercase()) else { continue };
        let rename = SchemaChange::RenameColumn { from: from.clone(), to: to.clone() };
        if !difference.changes.contains(&rename) {
            difference.changes.push(rename);
            difference.replace_column(to, table.schema);
        }
    }
    for new in &table.schema.columns {
        if let Some(old) = before.columns.iter().find(|old| old.name == new.name)
            && table.sink.sink.evolution().is_some_and(|target| !target.can_widen(&old.data_type, &new.data_type))
        {
            difference.replace_column(&new.name, table.schema);
        }
    }
    // MySQL, whose columns have no ids, may replace NULLs when a column becomes NOT NULL. Only a source that takes a snapshot after a gap
    // looks for that in its log.
    let has_lost_nulls = |new: &ColumnSchema| {
        let was_nullable = before.columns.iter().any(|old| old.name == new.name && old.is_nullable);
        new.id.is_none() && was_nullable && !new.is_nullable
    };
    if !table.source.source.snapshots_after_gap() && table.schema.columns.iter().any(has_lost_nulls) {
        difference.resync = difference.resync.max(Resync::Compare);
    }
    let permit = |change: SchemaChange| match change {
        SchemaChange::DropColumn(_) if !table.mirror.drops => None,
        // No snapshot would bring the values back.
        SchemaChange::ChangeType(column) if table.mirror.catalog.infers_tables() => {
            Some(SchemaChange::ConvertColumn(column))
        }
        SchemaChange::ChangeType(column) if !table.can_resync() => Some(SchemaChange::WidenColumn(column)),
        other => Some(other),
    };
    Difference { changes: difference.changes.into_iter().filter_map(permit).collect(), ..difference }
}

/// The columns of `table`, outside its key, that its state in `manifest` has with another kind of type.
fn retyped_in_state(manifest: &Manifest, table: &Planned) -> Vec<String> {
    let step = format!("newest rows of {}", table.source.table);
    let state = manifest.steps.iter().find(|state| state.name.split(" #").next() == Some(step.as_str()));
    let Some(state) = state.filter(|_| table.can_resync()) else { return Vec::new() };
    let retyped = table.schema.columns.iter().filter(|new| {
        let old = state.descriptor.columns.iter().find(|old| old.name.eq_ignore_ascii_case(&new.name));
        !table.schema.key.contains(&new.name)
            && old.is_some_and(|old| discriminant(&old.data_type) != discriminant(&new.data_type))
    });
    retyped.map(|column| column.name.clone()).collect()
}

/// The names of `table` and its `column` after `renames`.
fn follow_renames(renames: &[Rename], table: &str, column: &str) -> (String, String) {
    let mut table = table.to_owned();
    let mut column = column.to_owned();
    for Rename { column_of, from, to } in renames {
        match column_of {
            None if *from == table => table.clone_from(to),
            Some(owner) if *owner == table && from.eq_ignore_ascii_case(&column) => column.clone_from(to),
            _ => {}
        }
    }
    (table, column)
}

/// The splits of `table` that have not ended. A manifest also keeps the ended ones, such as that of a snapshot which was awaited.
fn splits_of(manifest: Option<&Manifest>, table: &str) -> Vec<SplitStart> {
    let saved = manifest.iter().flat_map(|manifest| &manifest.sources).filter(|saved| saved.table == table);
    let open = saved.flat_map(|saved| &saved.splits).filter(|split| split.watermark != Watermark::END);
    open.map(|split| split.start.clone()).collect()
}

/// Makes the sink of `table` a new one, which gets all rows.
fn forget_copy(manifest: &mut Manifest, table: &Planned) {
    forget_delivery(manifest, table.step);
    manifest.lineages.remove(table.step);
    manifest.sink_keys.remove(table.step);
    manifest.targets.present.remove(table.step);
    manifest.targets.former.retain(|former| !former.is_written_by(table.sink));
}
