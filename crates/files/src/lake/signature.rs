//! Names the files that Highwater writes for a table, and recognizes them later.
//!
//! ```text
//! part-<token>[.entry-<hash of the catalog entry>].highwater-<start of the table's id>.parquet
//! ```
//! An Iceberg table that is copied or registered twice keeps its id and its directories, so its files also name the catalog entry.
//!
//! A table bucket may accept manifests only under the names that Iceberg's Java library gives them. Their signature is therefore
//! inside a UUID of version 8: `<hash of the entry>-xxxx-8xxx-8xxx-xxxx<hash of the table's id>`.

use crate::storage::unique_token;
use xxhash_rust::xxh3::xxh3_64;

const ENTRY_PREFIX: &str = ".entry-";

/// The text in the paths of all files that Highwater writes for one table. Only these are merged, or deleted as orphans.
#[derive(Clone)]
pub struct Signature {
    table: String,
    /// Empty for a table without a catalog entry.
    entry: String,
}

impl Signature {
    pub fn of(table_id: &str) -> Signature {
        let id: String = table_id.chars().filter(char::is_ascii_alphanumeric).take(8).collect();
        Signature { table: format!("highwater-{id}"), entry: String::new() }
    }

    /// The signature for files that are committed through the catalog entry with this `identity`.
    pub fn with_entry(self, identity: &str) -> Signature {
        Signature { entry: format!("{ENTRY_PREFIX}{}", short_hash(identity)), ..self }
    }

    pub fn as_str(&self) -> &str {
        &self.table
    }

    /// A name that no other file has.
    pub fn new_name(&self, prefix: &str, extension: &str) -> String {
        format!("{prefix}-{}{}.{}.{extension}", unique_token(), self.entry, self.table)
    }

    pub fn new_manifest_name(&self) -> String {
        format!("{}-m0.avro", self.new_uuid())
    }

    pub fn new_manifest_list_name(&self, snapshot_id: i64) -> String {
        format!("snap-{snapshot_id}-1-{}.avro", self.new_uuid())
    }

    fn new_uuid(&self) -> String {
        let token = unique_token();
        let random = format!("{}-8{}-8{}-{}", &token[..4], &token[4..7], &token[7..10], &token[10..14]);
        format!("{}-{random}{}", self.entry_hash(), short_hash(&self.table))
    }

    fn entry_hash(&self) -> &str {
        self.entry.strip_prefix(ENTRY_PREFIX).unwrap_or("00000000")
    }

    /// The name of a [temporary file](super::TableLayout::temporary_file). It omits the entry, because committables store only the token.
    pub fn temporary_name(&self, token: &str) -> String {
        format!("keys-{token}.{}.parquet", self.table)
    }

    pub fn is_in(&self, path: &str) -> bool {
        path.contains(&self.table) || self.is_own_manifest(path)
    }

    fn is_own_manifest(&self, path: &str) -> bool {
        signed_uuid(path).is_some_and(|uuid| uuid.ends_with(&short_hash(&self.table)))
    }

    /// True if the file at `path` was written for this table through this catalog entry.
    pub fn is_of_this_entry(&self, path: &str) -> bool {
        match signed_uuid(path) {
            Some(uuid) => uuid.starts_with(self.entry_hash()) && self.is_own_manifest(path),
            None => path.contains(&format!("{}.{}.", self.entry, self.table)),
        }
    }

    /// True if the file at `path` names a different entry. Files of other engines and of release 0.3.0 name none.
    pub fn is_of_other_entry(&self, path: &str) -> bool {
        let names_entry = path.rsplit('/').next().is_some_and(|name| name.contains(ENTRY_PREFIX));
        (names_entry || signed_uuid(path).is_some()) && !self.is_of_this_entry(path)
    }

    /// True if Highwater writes such a `path`, relative to a directory of the table. A user's backup of a file has the signature, too,
    /// but another extension, or a directory that is no partition.
    pub fn matches_layout(&self, path: &str) -> bool {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        if directory == self.table {
            // Delta prescribes the names of deletion vectors, so their directory has the signature.
            return name.starts_with("deletion_vector_") && name.ends_with(".bin");
        }
        let is_signed = name.rsplit('.').nth(1) == Some(self.as_str()) || self.is_own_manifest(name);
        is_signed && directory.split_terminator('/').all(|part| part.contains('='))
    }
}

fn short_hash(text: &str) -> String {
    format!("{:08x}", xxh3_64(text.as_bytes()) >> 32)
}

/// The UUID in the name of a manifest or manifest list, if it has a signature.
fn signed_uuid(path: &str) -> Option<&str> {
    let name = path.rsplit('/').next()?;
    let of_list = || name.strip_prefix("snap-")?.strip_suffix(".avro")?.split_once("-1-").map(|(_, uuid)| uuid);
    let uuid = name.strip_suffix("-m0.avro").or_else(of_list)?;
    (uuid::Uuid::try_parse(uuid).ok()?.get_version_num() == 8).then_some(uuid)
}
