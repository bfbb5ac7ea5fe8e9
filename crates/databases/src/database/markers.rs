//! The marker rows that a publisher owns. Each statement covers all of them that are in one progress table.
//!
//! ```text
//! open:    claim the rows: owner + 1                                the predecessor is fenced
//! publish: BEGIN ─▶ lock the rows that will move ─▶ check all ─▶ … ─▶ set their checkpoints ─▶ COMMIT
//! ```
//! A predecessor that stalls with an open transaction would hold its locks forever, so its successor ends that connection, which the
//! rows identify. A failover can take commits back, and behind a proxy the connection even survives it. So each transaction reads the
//! markers before it overwrites them.

use super::connection::{Connection, MarkerRow};
use highwater_connector::ShardName;
use highwater_connector::markers::FoundMarker;
use highwater_core::error::{Error, ErrorKind, Result};
use highwater_core::time::{Clock, Epoch};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;
use tracing::{info, warn};

/// Maximum time to claim markers.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(20);

/// Added to the checkpoint in a marker while only a part of it is written.
/// The number of written records is in a second marker, whose shard is `-1 - shard`.
pub(super) const PARTIAL: u64 = 1 << 62;

/// The shard of a row that is no marker, and whose column `sink` has the location of the pipeline's store. Users may have created the
/// progress table themselves, so it cannot get a column for that.
const STORE_SHARD: i32 = i32::MIN;

/// Likewise for the rows that have the [labels](label_of) of the pipeline's tables. Unrelated pipelines often have the same name, and
/// the same names for their sinks.
const TARGET_SHARD: i32 = i32::MIN + 1;

/// The length of that column in MySQL.
const SINK_CHARACTERS_MAX: usize = 255;

/// A marker row as its owner has last committed it.
#[derive(Clone)]
pub(super) struct Marker {
    /// The quoted name of its table.
    pub progress: String,
    /// Its sink and shard.
    pub key: (String, i32),
    /// Each new publisher takes the next number.
    pub owner: i64,
    pub checkpoint: Option<u64>,
}

/// Markers of one pipeline, which are identified by their indexes.
pub(super) struct Markers {
    pub rows: Vec<Marker>,
    /// The checkpoints in the pipeline's other markers, as of the last check.
    pub of_others: Vec<Epoch>,
    name: String,
    own_incarnation: String,
    /// The pipeline's name and incarnation as literals.
    pipeline: String,
    incarnation: String,
    /// The key of the row that names the store.
    store_key: Option<(String, i32)>,
    /// The label of each sink's table.
    pub targets: HashMap<String, String>,
}

impl Markers {
    /// An empty list for the pipeline of `shard`, whose checkpoints are in `store`.
    pub fn new(connection: &dyn Connection, shard: &ShardName, store: Option<&String>) -> Self {
        Markers {
            rows: Vec::new(),
            of_others: Vec::new(),
            name: shard.pipeline.clone(),
            own_incarnation: shard.incarnation.clone(),
            pipeline: connection.literal(&shard.pipeline),
            incarnation: connection.literal(&shard.incarnation),
            store_key: store.map(|location| (location.chars().take(SINK_CHARACTERS_MAX).collect(), STORE_SHARD)),
            targets: HashMap::new(),
        }
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.rows.len()).collect()
    }

    /// Becomes the owner of `markers` and reads them. Ends the connection of a predecessor that is in the way.
    pub fn claim(&mut self, connection: &mut dyn Connection, markers: &[usize], clock: &dyn Clock) -> Result<()> {
        for (progress, markers) in self.by_table(markers) {
            let claimed = self.claim_in(connection, &progress, &markers, clock);
            let mut claimed = by_key(claimed.map_err(|error| error.within(format!("table {progress}")))?);
            for index in markers {
                let marker = &mut self.rows[index];
                (marker.owner, marker.checkpoint) = claimed.remove(&marker.key).ok_or_else(fenced)?;
            }
        }
        Ok(())
    }

    fn claim_in(
        &self,
        connection: &mut dyn Connection,
        progress: &str,
        markers: &[usize],
        clock: &dyn Clock,
    ) -> Result<Vec<MarkerRow>> {
        let backend = connection.backend()?;
        let keys = markers.iter().map(|index| &self.rows[*index].key);
        // Other publishers of the pipeline write these rows, too, so all lock them in one order.
        let targets = keys.clone().filter_map(|(sink, _)| Some((self.targets.get(sink)?.clone(), TARGET_SHARD)));
        let labels = BTreeSet::from_iter(self.store_key.iter().cloned().chain(targets));
        let values = Vec::from_iter(keys.chain(&labels).map(|(sink, shard)| {
            format!("({}, {}, {}, {shard}, 1, {backend})", self.pipeline, self.incarnation, connection.literal(sink))
        }));
        let rows = format!("(pipeline, incarnation, sink, shard, owner, backend) VALUES {}", values.join(", "));
        let start = clock.monotonic();
        loop {
            if let Some(claimed) = connection.claim(progress, &rows)? {
                return Ok(claimed);
            }
            if clock.monotonic() - start >= CLAIM_TIMEOUT {
                return Err(Error::unavailable("another session holds the lock on the marker row"));
            }
            let condition = self.condition(connection, markers, false);
            if connection.end_predecessors(progress, &condition)? {
                info!(database = connection.location(), "terminated the connection of a stalled publisher");
            } else {
                warn!(database = connection.location(), "another session holds the lock on the marker row");
            }
        }
    }

    /// Lets those of `markers` that are still ours name this connection. In a transaction, that locks them.
    pub fn lock(&self, connection: &mut dyn Connection, markers: &[usize]) -> Result<()> {
        let backend = connection.backend()?;
        self.update(connection, markers, &format!("backend = {backend}"))
    }

    /// Reads the progress tables that have `markers`. Returns an error for the publisher if someone else has changed one of our rows.
    pub fn find_change(&mut self, connection: &mut dyn Connection, markers: &[usize]) -> Result<Option<Error>> {
        self.of_others.clear();
        for progress in self.by_table(markers).into_keys() {
            let mut found = by_key(connection.read_markers(&progress, &self.of_pipeline())?);
            for marker in self.rows.iter().filter(|marker| marker.progress == progress) {
                let (owner, checkpoint) = found.remove(&marker.key).unwrap_or_default();
                if owner > marker.owner {
                    return Ok(Some(fenced()));
                }
                if (owner, checkpoint) != (marker.owner, marker.checkpoint) {
                    return Ok(Some(Error::unavailable(
                        "the marker has moved backwards, so the database has lost commits",
                    )));
                }
            }
            self.of_others.extend(found.into_values().filter_map(|(_, checkpoint)| checkpoint));
        }
        Ok(None)
    }

    /// The newest checkpoint that each other incarnation of the pipeline has published for each of our sinks, as that of its shard 0.
    pub fn of_other_incarnations(&self, connection: &mut dyn Connection) -> Result<Vec<(ShardName, Epoch)>> {
        let mut others = Vec::new();
        for (progress, markers) in self.by_table(&self.all()) {
            let sinks = HashSet::<&String>::from_iter(markers.iter().map(|marker| &self.rows[*marker].key.0));
            let found = read_of_pipeline(connection, &progress, &self.name)?;
            let found = found.iter().filter(|marker| marker.shard.incarnation != self.own_incarnation);
            for marker in found {
                let own = sinks.iter().filter(|sink| is_about(marker, sink, self.targets.get(**sink)));
                others.extend(
                    own.map(|sink| (ShardName { table: (*sink).clone(), ..marker.shard.clone() }, marker.epoch)),
                );
            }
        }
        Ok(others)
    }

    /// Writes new `checkpoints` into markers that are locked.
    pub fn write(&self, connection: &mut dyn Connection, checkpoints: &BTreeMap<usize, u64>) -> Result<()> {
        let mut by_checkpoint = BTreeMap::<u64, Vec<usize>>::new();
        for (marker, checkpoint) in checkpoints {
            by_checkpoint.entry(*checkpoint).or_default().push(*marker);
        }
        for (checkpoint, markers) in by_checkpoint {
            self.update(connection, &markers, &format!("checkpoint = {checkpoint}, changed = now()"))?;
        }
        Ok(())
    }

    fn update(&self, connection: &mut dyn Connection, markers: &[usize], assignments: &str) -> Result<()> {
        for (progress, markers) in self.by_table(markers) {
            // The row of another owner must not be locked: it does not name this connection, so nobody could end it.
            let condition = self.condition(connection, &markers, true);
            connection.run(&format!("UPDATE {progress} SET {assignments} WHERE {condition}"))?;
        }
        Ok(())
    }

    fn by_table(&self, markers: &[usize]) -> BTreeMap<String, Vec<usize>> {
        let mut by_table = BTreeMap::<String, Vec<usize>>::new();
        for marker in markers {
            by_table.entry(self.rows[*marker].progress.clone()).or_default().push(*marker);
        }
        by_table
    }

    fn of_pipeline(&self) -> String {
        format!("pipeline = {} AND incarnation = {}", self.pipeline, self.incarnation)
    }

    /// The condition for the rows of `markers`.
    fn condition(&self, connection: &dyn Connection, markers: &[usize], only_ours: bool) -> String {
        let mut sinks = BTreeMap::<String, Vec<String>>::new();
        for Marker { key: (sink, shard), owner, .. } in markers.iter().map(|marker| &self.rows[*marker]) {
            let common =
                if only_ours { format!("shard = {shard} AND owner = {owner}") } else { format!("shard = {shard}") };
            sinks.entry(common).or_default().push(connection.literal(sink));
        }
        let parts =
            Vec::from_iter(sinks.iter().map(|(common, sinks)| format!("{common} AND sink IN ({})", sinks.join(", "))));
        format!("{} AND ({})", self.of_pipeline(), parts.join(" OR "))
    }
}

/// The name of a table without its schema and quotes. The tables that share a progress table are usually in one schema.
pub(super) fn label_of(table: &str) -> String {
    let name = table.rsplit('.').next().unwrap_or(table).trim_matches(['"', '`']);
    name.to_lowercase().chars().take(SINK_CHARACTERS_MAX).collect()
}

/// True if `marker` says that the table with this `label` was written. Before 0.6.0 there were no labels, only the name of the `sink`.
pub(super) fn is_about(marker: &FoundMarker, sink: &str, label: Option<&String>) -> bool {
    marker.target.as_ref().zip(label).map_or(marker.shard.table == sink, |(written, label)| written == label)
}

/// The newest markers that the incarnations of `pipeline` have in table `progress`: one for each of their tables, or else of their sinks.
pub(super) fn read_of_pipeline(
    connection: &mut dyn Connection,
    progress: &str,
    pipeline: &str,
) -> Result<Vec<FoundMarker>> {
    let condition = format!("pipeline = {}", connection.literal(pipeline));
    let mut newest = read_newest(connection, progress, &condition)?;
    newest.sort_by_key(|(.., epoch)| Reverse(*epoch));
    let mut read_labels = |shard: i32| {
        let query = format!("SELECT incarnation, sink, owner FROM {progress} WHERE {condition} AND shard = {shard}");
        let mut labels = HashMap::<String, Vec<String>>::new();
        for (incarnation, label, _) in connection.read_incarnations(&query)? {
            labels.entry(incarnation).or_default().push(label);
        }
        Ok::<_, Error>(labels)
    };
    let (stores, mut targets) = (read_labels(STORE_SHARD)?, read_labels(TARGET_SHARD)?);

    let mut found = Vec::new();
    for (incarnation, table, epoch) in newest {
        let store = stores.get(&incarnation).and_then(|locations| locations.first());
        // The labels go to the first marker of their incarnation, which is its newest.
        let labels = targets.get_mut(&incarnation).map_or(vec![None], |all| all.drain(..).map(Some).collect());
        let shard = ShardName { pipeline: pipeline.to_owned(), incarnation, table, shard: 0 };
        let marker = |target| FoundMarker { shard: shard.clone(), epoch, store: store.cloned(), target };
        found.extend(labels.into_iter().map(marker));
    }
    Ok(found)
}

/// Each incarnation and sink among the markers with this `condition`, with its newest checkpoint.
pub(super) fn read_newest(
    connection: &mut dyn Connection,
    progress: &str,
    condition: &str,
) -> Result<Vec<(String, String, Epoch)>> {
    connection.read_incarnations(&format!(
        "SELECT incarnation, sink, max(checkpoint % {PARTIAL}) FROM {progress} WHERE {condition} \
         AND shard >= 0 AND checkpoint IS NOT NULL GROUP BY incarnation, sink"
    ))
}

/// The owner and the checkpoint of each of `rows`.
fn by_key(rows: Vec<MarkerRow>) -> HashMap<(String, i32), (i64, Option<u64>)> {
    rows.into_iter().map(|(sink, shard, owner, checkpoint)| ((sink, shard), (owner, checkpoint))).collect()
}

fn fenced() -> Error {
    Error::new(ErrorKind::Fenced, "another process publishes this shard")
}
