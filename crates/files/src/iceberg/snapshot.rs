//! Writes the manifests and the manifest list of a new snapshot.
//!
//! For each partition spec, data files and delete files get one new manifest each. It has the added files, and replaces the manifests that
//! lose a file. When there are too many manifests it replaces the small ones, too.

use super::manifest::{Content, ContentFile, Entry, Manifest, ManifestWriter, Status, read_manifest, write_list};
use super::metadata::{MAIN, Metadata, Properties, Snapshot};
use super::scan::{ManifestCache, TableFile};
use super::table::{Table, concurrently};
use crate::lake::{Commit, Signature};
use highwater_core::error::{Error, Result};
use std::collections::{BTreeSet, HashSet};

/// The key in a snapshot's summary of the [id of its commit](Commit::id).
pub(super) const COMMIT_ID: &str = "highwater.commit-id";
/// Maximum number of entries in a manifest: a few megabytes.
const ENTRIES_MAX: usize = 20_000;

/// A snapshot whose files are written, but which the table does not have yet.
pub(super) struct NewSnapshot {
    pub snapshot: Snapshot,
    pub manifests: Vec<Manifest>,
}

impl NewSnapshot {
    /// Deletes its own files, after it has certainly lost a race. They would otherwise stay until they count as orphans.
    pub fn discard(&self, table: &Table) -> Result<()> {
        let own = self.manifests.iter().filter(|manifest| manifest.snapshot_id == self.snapshot.snapshot_id);
        own.map(|manifest| &manifest.path).chain([&self.snapshot.manifest_list]).try_for_each(|url| table.delete(url))
    }
}

/// The version of a table that a snapshot is made on.
pub(super) struct Parent<'a> {
    pub table: &'a Table,
    pub metadata: &'a Metadata,
    pub manifests: &'a [Manifest],
    /// Has the files that the commit removes.
    pub cache: &'a ManifestCache,
}

/// Data files and delete files.
struct FileChanges<'a> {
    added: Vec<&'a ContentFile>,
    removed: Vec<&'a ContentFile>,
}

impl<'a> FileChanges<'a> {
    fn of(commit: &'a Commit<TableFile>) -> Self {
        let whole = |file: &'a TableFile| std::iter::once(&file.data).chain(file.own_deletes());
        let added =
            commit.added.iter().flat_map(whole).chain(commit.updated.iter().flat_map(|(_, new)| new.own_deletes()));
        let removed =
            commit.removed.iter().flat_map(whole).chain(commit.updated.iter().flat_map(|(old, _)| old.own_deletes()));
        FileChanges { added: added.map(AsRef::as_ref).collect(), removed: removed.map(AsRef::as_ref).collect() }
    }
}

impl Parent<'_> {
    /// Writes the files of the snapshot for `commit`.
    pub fn write_child(&self, commit: &Commit<TableFile>, signature: &Signature) -> Result<NewSnapshot> {
        let Parent { table, metadata, .. } = self;
        let changes = FileChanges::of(commit);
        let parent = metadata.head(MAIN);
        let new_url = |name: String| metadata.directory("metadata") + &name;
        let snapshot_id = (uuid::Uuid::new_v4().as_u64_pair().0 >> 1).cast_signed();
        let mut snapshot = Snapshot {
            snapshot_id,
            parent_snapshot_id: parent.map(|parent| parent.snapshot_id),
            sequence_number: metadata.last_sequence_number + 1,
            // catalogs require monotonic snapshot timestamps
            timestamp_ms: metadata.last_updated_ms.max(table.clock.wall() / 1000),
            manifest_list: new_url(signature.new_manifest_list_name(snapshot_id)),
            summary: summary(commit, &changes, parent.map(|parent| &parent.summary)),
            schema_id: Some(metadata.current_schema_id),
            ..Snapshot::default()
        };
        if self.manifests.iter().any(|manifest| manifest.counts.is_none()) {
            return Err(
                Error::invalid("a manifest of format version 1 lacks its counts").help("rewrite the table's manifests")
            );
        }
        let group_of = |file: &ContentFile| (file.content != Content::Data, file.spec_id);
        let groups: BTreeSet<_> = changes.added.iter().chain(&changes.removed).map(|file| group_of(file)).collect();
        let removed: HashSet<_> = changes.removed.iter().map(|file| file.id()).collect();
        let mut kept: Vec<&Manifest> =
            self.manifests.iter().filter(|manifest| manifest.live().is_some_and(|live| live.files > 0)).collect();
        // Iceberg's own expiry deletes the file of each entry that is marked as deleted, even a Puffin file with other vectors. So such
        // vectors are dropped without a mark.
        let earlier_files = self
            .manifests
            .iter()
            .filter(|manifest| manifest.has_deletes)
            .flat_map(|manifest| self.cache.files_in(manifest));
        let in_use: HashSet<&String> =
            earlier_files.filter(|file| !removed.contains(&file.id())).map(|file| &file.path).collect();
        let mut manifests = Vec::new();
        for (has_deletes, spec_id) in groups {
            let of_group = kept
                .iter()
                .copied()
                .filter(|manifest| (manifest.has_deletes, manifest.spec_id) == (has_deletes, spec_id));
            let replaced = self.replaced(of_group.collect(), &removed);
            kept.retain(|manifest| !replaced.iter().any(|other| other.path == manifest.path));
            let added = changes.added.iter().filter(|file| group_of(file) == (has_deletes, spec_id));
            let added = added.map(|file| Entry {
                status: Status::Added,
                snapshot_id,
                file_sequence_number: None,
                file: (*file).clone(),
            });
            let earlier =
                concurrently(&replaced, |manifest| read_manifest(table, manifest, true))?.into_iter().flatten();
            let earlier = earlier.filter_map(|entry| {
                if !removed.contains(&entry.file.id()) {
                    return Some(Entry { status: Status::Existing, ..entry });
                }
                (!in_use.contains(&entry.file.path)).then_some(Entry { status: Status::Deleted, snapshot_id, ..entry })
            });
            let writer = ManifestWriter::new(metadata, &snapshot, spec_id)?;
            for entries in Vec::from_iter(added.chain(earlier)).chunks(ENTRIES_MAX) {
                let (content, manifest) = writer.write(new_url(signature.new_manifest_name()), has_deletes, entries)?;
                table.write(&manifest.path, &content)?;
                manifests.push(manifest);
            }
        }
        manifests.extend(kept.into_iter().cloned());
        if metadata.format_version >= 3 {
            let first = metadata.next_row_id.unwrap_or(0);
            snapshot.first_row_id = Some(first);
            snapshot.added_rows = Some(assign_row_ids(&mut manifests, first) - first);
        }
        table.write(&snapshot.manifest_list, &write_list(metadata.format_version, &snapshot, &manifests)?)?;
        Ok(NewSnapshot { snapshot, manifests })
    }

    /// Those of `manifests`, which are of one group, that its new manifest replaces.
    fn replaced<'m>(&self, manifests: Vec<&'m Manifest>, removed: &HashSet<(&str, Option<i64>)>) -> Vec<&'m Manifest> {
        let merges = self.metadata.flag("commit.manifest-merge.enabled", true);
        let count_min = self.metadata.property("commit.manifest.min-count-to-merge").unwrap_or(100);
        let target: i64 = self.metadata.property("commit.manifest.target-size-bytes").unwrap_or(8 << 20);
        let loses_file = |manifest: &&Manifest| {
            !removed.is_empty() && self.cache.files_in(manifest).iter().any(|file| removed.contains(&file.id()))
        };
        let (mut replaced, mut small): (Vec<_>, Vec<_>) = manifests.into_iter().partition(loses_file);
        small.retain(|manifest| {
            manifest.size < target / 2 && manifest.live().is_some_and(|live| (live.files as usize) < ENTRIES_MAX / 2)
        });
        if merges && small.len() + 1 >= count_min {
            small.sort_by_key(|manifest| manifest.size);
            let mut total = 0;
            replaced.extend(small.into_iter().take_while(|manifest| {
                total += manifest.size;
                total <= target
            }));
        }
        replaced
    }
}

/// Gives row ids from `next` on to the manifests of data that have none, and returns the first id after them.
fn assign_row_ids(manifests: &mut [Manifest], mut next: i64) -> i64 {
    for manifest in manifests.iter_mut().filter(|manifest| !manifest.has_deletes && manifest.first_row_id.is_none()) {
        manifest.first_row_id = Some(next);
        next += manifest.live().unwrap_or_default().rows;
    }
    next
}

/// The summary of a snapshot, with the totals of its `parent` brought up to date.
fn summary(commit: &Commit<TableFile>, changes: &FileChanges, parent: Option<&Properties>) -> Properties {
    let adds_data = changes.added.iter().any(|file| file.content == Content::Data);
    let operation = match () {
        () if commit.is_compaction => "replace",
        () if commit.only_appends() && changes.added.iter().all(|file| file.content == Content::Data) => "append",
        () if adds_data => "overwrite",
        () => "delete",
    };
    let named = [
        ("operation", operation),
        ("engine-name", "highwater"),
        ("engine-version", env!("CARGO_PKG_VERSION")),
        (COMMIT_ID, &commit.id),
    ];
    let mut summary: Properties = named.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    type Measure = fn(&ContentFile) -> i64;
    let measures: [(&str, &str, Measure); 6] = [
        ("data-files", "deleted", |file| i64::from(file.content == Content::Data)),
        ("records", "deleted", |file| if file.content == Content::Data { file.rows } else { 0 }),
        ("files-size", "removed", |file| file.vector.map_or(file.size, |(_, size)| size)),
        ("delete-files", "removed", |file| i64::from(file.content != Content::Data)),
        ("position-deletes", "removed", |file| if file.content == Content::PositionDeletes { file.rows } else { 0 }),
        ("equality-deletes", "removed", |_| 0),
    ];
    for (name, verb, measure) in measures {
        let [added, removed] =
            [&changes.added, &changes.removed].map(|files| files.iter().map(|file| measure(file)).sum::<i64>());
        let total = format!("total-{name}");
        let before: Option<i64> = parent.map_or(Some(0), |parent| parent.get(&total)?.parse().ok());
        summary.extend((added > 0).then(|| (format!("added-{name}"), added.to_string())));
        summary.extend((removed > 0).then(|| (format!("{verb}-{name}"), removed.to_string())));
        summary.extend(before.map(|before| (total, (before + added - removed).to_string())));
    }
    summary
}
