//! The source that follows the log of another pipeline's view. As with a lake table, each split is a commit, which is read whole.

use super::difference::{Compared, lost, missing_rows};
use super::log::{Entry, ViewLog};
use super::split::{END, Method, Span, ViewSplit};
use arrow::datatypes::SchemaRef;
use highwater_connector::{Context, Follower, Gives, RowOrder, Source, Split, SplitStart};
use highwater_core::error::poison::lock;
use highwater_core::error::{Cause, Error, Result};
use highwater_core::time::Watermark;
use highwater_plan::shared_views::ViewShape;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::warn;

/// Intervals at which the next entry is looked for: a fraction of the default interval of checkpoints in such a store.
const LOCAL_INTERVAL: Duration = Duration::from_millis(100);
const BUCKET_INTERVAL: Duration = Duration::from_secs(1);

/// Pauses between listings of the log, while the source waits for an entry that it can use, and while it seems to be up to date.
const WAITING_PAUSE: Duration = Duration::from_millis(500);
const QUIET_PAUSE: Duration = Duration::from_secs(300);

/// The number of entries whose changes a split of a backlog has.
const SPLIT_ENTRIES_MAX: u64 = 64;

/// No split begins more than so many entries after the last checkpoint. So a reader that is stuck pins a bounded part of the log.
const UNCOMMITTED_ENTRIES_MAX: u64 = 1024;

/// A pin reaches so many entries beyond the last split, so that it is seldom written.
const PINNED_AHEAD: u64 = 256;

/// Part of the error message of a reader whose rows were replaced. `plan` matches it to find the pipelines that need reprocessing.
pub const CANNOT_RETRACT: &str = "the reader of an append-only view cannot take rows back";

pub(super) struct ViewSource {
    /// The view's qualified name.
    name: String,
    /// The view with the columns that are read.
    needed: ViewShape,
    log: Option<ViewLog>,
    reader: Option<String>,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
struct Progress {
    /// The first entry that a restart would need.
    committed: Option<u64>,
    /// The end of this run's pin.
    pinned_until: u64,
    /// When the log was last listed.
    listed_at: Option<Duration>,
    /// The reason for which the newest entry was last found unusable.
    obstacle: Option<String>,
    /// True from a start with `--accept-gap` until the source has skipped a gap, or is up to date without one.
    accepts_gap: bool,
}

impl ViewSource {
    pub fn new(name: String, needed: ViewShape, log: Option<ViewLog>, reader: Option<String>) -> Self {
        ViewSource { name, needed, log, reader, progress: Arc::default() }
    }

    fn view_log(&self) -> Result<&ViewLog> {
        self.log.as_ref().ok_or_else(|| {
            Error::invalid(format!("view '{}' belongs to another pipeline, so only a server can read it", self.name))
        })
    }

    /// The reason why the source cannot go on to `entry` from an entry with the watermark `reached`.
    fn obstacle(&self, entry: &Entry, reached: Watermark) -> Option<String> {
        if entry.is_pause {
            return Some("is written only from the next checkpoint of its pipeline on".to_owned());
        }
        // Such a reader cannot take rows back. It would get them a second time while the view catches up.
        let went_back = self.needed.is_append_only && entry.watermark < reached;
        entry.shape.mismatch(&self.needed).or_else(|| went_back.then(|| "has gone back in event time".to_owned()))
    }

    /// The span after `last`, if the log has grown.
    fn next_span(&self, last: Option<Span>, context: &Context) -> Result<Option<Span>> {
        let log = self.view_log()?;
        let (from, reached) = last.map_or((0, Watermark::NONE), |last| (last.to, last.watermark));
        let now = context.clock.wall();
        let is_usable = |entry: &Entry| entry.expires_at > now && self.obstacle(entry, reached).is_none();

        let mut next = if from == 0 { None } else { log.entry(from + 1)? };
        if next.as_ref().is_some_and(|next| next.is_pause) {
            // The entry after a pause has a snapshot. Beginning with it keeps a gap as short as possible.
            next = log.entry(from + 2)?.or(next);
        }
        let is_waiting = from == 0 || next.is_some() || lock(&self.progress).obstacle.is_some();
        if let Some(mut entry) = next.filter(is_usable) {
            if entry.changes.is_none() {
                return self.span_by_difference(from, &entry, reached).map(Some);
            }
            while entry.number - from < SPLIT_ENTRIES_MAX
                && let Some(later) = log.entry(entry.number + 1)?.filter(|later| later.changes.is_some())
            {
                entry = later;
            }
            return Ok(Some(Span::new(Method::Changes, from, &entry)));
        }

        // Only a listing tells an entry that was deleted from one that is not written yet.
        let pause = if is_waiting { WAITING_PAUSE } else { QUIET_PAUSE };
        let monotonic = context.clock.monotonic();
        if lock(&self.progress).listed_at.is_some_and(|at| monotonic.saturating_sub(at) < pause) {
            return Ok(None);
        }
        let head = log.head()?;
        lock(&self.progress).listed_at = Some(monotonic);
        if from > 0 && log.entry(from)?.is_none() {
            return Err(lost(from));
        }
        let newest = if head > from { log.entry(head)? } else { None };
        let Some(newest) = newest else {
            lock(&self.progress).accepts_gap = false;
            return Ok(None);
        };
        let Some(obstacle) = self.obstacle(&newest, reached) else {
            return self.span_by_difference(from, &newest, reached).map(Some);
        };
        if lock(&self.progress).obstacle.replace(obstacle.clone()).as_ref() != Some(&obstacle) {
            warn!("the pipeline waits, because view '{}' {obstacle}", self.name);
        }
        Ok(None)
    }

    /// The span from entry `from` to `next`, whose changes are not known. Fails if the reader would have to take rows back.
    fn span_by_difference(&self, from: u64, next: &Entry, reached: Watermark) -> Result<Span> {
        if from == 0 || !self.needed.is_append_only {
            return Ok(Span::new(Method::Difference(Compared::Common), from, next));
        }
        let log = self.view_log()?;
        let old = log.entry(from)?.ok_or_else(|| lost(from))?;
        let (columns, missing) = self.compare(&old, next)?;
        if missing == 0 {
            return Ok(Span::new(Method::Difference(columns), from, next));
        }
        // The view may have got the rows back since, for example by a rollback.
        let is_usable = |newest: &Entry| newest.number > next.number && self.obstacle(newest, reached).is_none();
        if let Some(newest) = log.newest()?.filter(is_usable)
            && let (columns, 0) = self.compare(&old, &newest)?
        {
            return Ok(Span::new(Method::Difference(columns), from, &newest));
        }

        let message = format!(
            "view '{}' was computed again or has gone back, and no longer has {missing} of the rows that this pipeline has read; \
             {CANNOT_RETRACT}",
            self.name
        );
        if std::mem::take(&mut lock(&self.progress).accepts_gap) {
            warn!("{message}, so the results keep them, and lack the rows that were added at that checkpoint");
            return Ok(Span::new(Method::Skip, from, next));
        }
        Err(Error::gap(message).with_cause(Cause::ReplacedRows).help(
            "start the pipeline when the view has those rows again, or pass --reprocess beginning to compute all results from the \
             view's present rows; --accept-gap keeps the old rows and skips one checkpoint of the view",
        ))
    }

    /// The columns that identify a row in both append-only entries, and the number of rows of `old` that were replaced in `new`.
    fn compare(&self, old: &Entry, new: &Entry) -> Result<(Compared, u64)> {
        let continued = new.origin.as_ref().zip(old.origin.as_ref()).filter(|(new, old)| {
            new.keeps_rows_of(old) && !self.needed.columns.iter().any(|column| new.has_replaced(&column.name, old))
        });
        let columns = if continued.is_some() { Compared::Unchanged } else { Compared::Common };
        let may_have_expired = continued.is_some_and(|(new, old)| new.expires || old.expires);
        Ok((columns, if may_have_expired { 0 } else { missing_rows(self.view_log()?, old, new, columns)? }))
    }
}

impl Source for ViewSource {
    fn schema(&self) -> SchemaRef {
        self.needed.schema()
    }

    fn bounded(&self) -> bool {
        false
    }

    fn gives(&self) -> Gives {
        if self.needed.is_append_only { Gives::Rows } else { Gives::Changes }
    }

    fn row_order(&self) -> RowOrder {
        RowOrder::AcrossSplits
    }

    fn splits(&self, context: &Context) -> Result<Vec<String>> {
        self.discover(&[], context)
    }

    fn describe(&self, split: &str) -> Option<String> {
        Some(format!("state {} of view '{}'", Span::parse(split).ok()?.to, self.name))
    }

    fn keeps_commits_whole(&self) -> bool {
        true
    }

    fn commit_of(&self, split: &str) -> Option<i64> {
        i64::try_from(Span::parse(split).ok()?.to).ok()
    }

    fn discovery_interval(&self) -> Option<Duration> {
        Some(if self.log.as_ref().is_some_and(ViewLog::is_local) { LOCAL_INTERVAL } else { BUCKET_INTERVAL })
    }

    fn discover(&self, known: &[String], context: &Context) -> Result<Vec<String>> {
        let first = known.first().map(|name| Span::parse(name)).transpose()?;
        let last = known.last().map(|name| Span::parse(name)).transpose()?;
        let committed = {
            let mut progress = lock(&self.progress);
            progress.committed = progress.committed.or(first.map(|first| first.first_needed()));
            progress.committed
        };
        if last.zip(committed).is_some_and(|(last, committed)| last.to >= committed + UNCOMMITTED_ENTRIES_MAX) {
            return Ok(Vec::new());
        }
        let Some(span) = self.next_span(last, context)? else { return Ok(Vec::new()) };

        lock(&self.progress).obstacle = None;

        // The pin precedes the split, so it covers every position that a checkpoint can have.
        let needs_pin = span.to > lock(&self.progress).pinned_until;
        if let Some(reader) = self.reader.as_ref().filter(|_| needs_pin) {
            let until = span.to + PINNED_AHEAD;
            self.view_log()?.pin(reader, committed.unwrap_or(span.to)..=until)?;
            lock(&self.progress).pinned_until = until;
        }
        Ok(vec![span.to_string()])
    }

    fn resume(&self, splits: Vec<SplitStart>, accept_gap: bool, _context: &Context) -> Result<Vec<SplitStart>> {
        lock(&self.progress).accepts_gap = accept_gap;
        Ok(splits)
    }

    fn obsolete(&self, known: &[String], _context: &Context) -> Result<Vec<usize>> {
        Ok((0..known.len().saturating_sub(1)).collect())
    }

    fn open(&self, splits: &[SplitStart], _context: &Context) -> Result<Vec<Box<dyn Split>>> {
        let open = |start: &SplitStart| -> Result<Box<dyn Split>> {
            Ok(Box::new(ViewSplit::open(self.view_log()?.clone(), start, self.schema(), self.needed.is_append_only)?))
        };
        splits.iter().map(open).collect()
    }

    fn can_reread(&self, _split: &str) -> bool {
        true
    }

    fn summary_until(&self, split: &str) -> Option<String> {
        Some(Span { method: Method::Difference(Compared::Common), from: 0, ..Span::parse(split).ok()? }.to_string())
    }

    fn follower(&self, _pipeline: &str) -> Option<Box<dyn Follower>> {
        Some(Box::new(Commits(Arc::clone(&self.progress))))
    }
}

/// Tells the source how far checkpoints have come.
struct Commits(Arc<Mutex<Progress>>);

impl Follower for Commits {
    fn committed(&mut self, splits: &[SplitStart], _context: &Context) -> Result<()> {
        if let Some(ended) = splits.iter().rfind(|split| split.cursor() == Some(END)) {
            lock(&self.0).committed = Some(Span::parse(&ended.name)?.to);
        }
        Ok(())
    }
}
