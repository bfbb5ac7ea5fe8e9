//! The operator that looks up keys in an external table. Rows wait, with the capability of their epoch, until their
//! keys are resolved.
//!
//! ```text
//! batch ─ keys ─▶ cache ─ unknown keys ─▶ backlog ─▶ lookup threads ─▶ results ─▶ cache, and every batch that waits for them
//! ```
//! The lookup threads block, the worker never does: other steps continue, and so does this one with batches whose keys
//! are in the cache. A key is looked up once, however many rows have it, until the cache drops it. Waiting rows belong
//! to their epoch, which is not complete before they have left. So no checkpoint has to contain them, and
//! sources read [no faster](pacing) than they leave. The operator has no state: each run begins with an empty cache.

pub(crate) mod pacing;

use super::{Rows, Site};
use crate::dataflow::exchange::Packet;
use arrow::array::{ArrayRef, UInt32Array, new_null_array};
use arrow::compute::{concat_batches, take};
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use highwater_connector::{Asking, Context, Lookup};
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{BATCH_ROWS, Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{JoinCondition, JoinKind, LookupStep};
use pacing::Pace;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use timely::container::NoopBuilder;
use timely::dataflow::channels::pact::ParallelizationContract;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::scheduling::SyncActivator;

/// The columns of a lookup key, in Arrow's row encoding.
type Key = Arc<[u8]>;

/// The rows that the external table has for a key.
type LookupResult = Arc<Batch>;

/// How long a run that is stopping waits for the next answer. A service may ask for a pause of many minutes, and Kubernetes kills after 30 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// How often the operator looks for a request to stop while rows wait.
const STOP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Builds the operator of lookup step `step`, whose `input` is distributed by `pact`, and returns its output.
pub fn async_lookup<'scope>(
    input: Rows<'scope>,
    pact: impl ParallelizationContract<Epoch, Packet>,
    step: &LookupStep,
    schema: &SchemaRef,
    site: Site,
) -> Result<Rows<'scope>> {
    let scope = input.scope();
    let mut builder = OperatorBuilder::new(site.name(), scope);
    let mut batches = builder.new_input(input, pact);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (rows, stream) = builder.new_output();
    let mut rows: OutputBuilder<Epoch, NoopBuilder<Packet>> = OutputBuilder::from(rows);
    let wake = scope.worker().sync_activator_for(builder.operator_info().address.to_vec());
    let activator = scope.activator_for(builder.operator_info().address);
    let mut lookup = AsyncLookup::new(step, Arc::clone(schema), &site, wake)?;
    lookup.publish_room();
    builder.build(move |_| {
        let mut waiting: BTreeMap<u64, (Capability<Epoch>, Waiting)> = BTreeMap::new();
        let mut next = 0;
        let mut check_at = Duration::ZERO;
        move |_| {
            let _busy = site.busy();
            let mut done: Vec<u64> = Vec::new();
            batches.for_each(|capability, packet| {
                let taken = site.attempt(|| {
                    let batch = packet.take(&site.input)?;
                    site.counters.count_input(batch.num_rows());
                    lookup.take(next, batch)
                });
                if let Some(batch) = taken {
                    if batch.missing == 0 {
                        done.push(next);
                    }
                    let epoch = *capability.least().expect("a message that holds something has a time");
                    waiting.insert(next, (capability.delayed(&epoch, 0), batch));
                    next += 1;
                }
            });
            let completed = site.attempt(|| {
                lookup.poll_responses(|id, place, result| {
                    if let Some((_, batch)) = waiting.get_mut(&id) {
                        batch.results[place] = Some(Arc::clone(result));
                        batch.missing -= 1;
                        if batch.missing == 0 {
                            done.push(id);
                        }
                    }
                })?;
                lookup.check_stop()
            });
            if completed.is_none() || site.local.control.failed() {
                waiting.clear();
                lookup.close();
                return;
            }
            lookup.publish_room();
            for id in done {
                let (capability, batch) = waiting.remove(&id).expect("what is done has waited");
                let Some(joined) = site.attempt(|| lookup.join(&batch)) else { return };
                let mut output = rows.activate();
                let mut session = output.session_with_builder(&capability);
                for batch in joined {
                    site.counters.count_output(batch.num_rows());
                    session.give_container(&mut Packet::Rows(batch));
                }
            }
            let oldest = waiting.first_key_value().map(|(_, (capability, _))| *capability.time());
            let now = site.local.context.clock.monotonic();
            site.counters.set_next_epoch(oldest, now);
            if oldest.is_some() && now >= check_at {
                check_at = now + STOP_CHECK_INTERVAL;
                activator.activate_after(STOP_CHECK_INTERVAL);
            }
        }
    });
    Ok(stream)
}

/// A batch with unresolved keys.
struct Waiting {
    rows: Batch,
    /// For each row, the index of its key among the batch's distinct keys; `None` if the key contains a NULL.
    keys: Vec<Option<u32>>,
    results: Vec<Option<LookupResult>>,
    missing: usize,
}

/// The lookup operator's cache, its open requests and its threads.
struct AsyncLookup {
    kind: JoinKind,
    /// The columns of the input that are the key.
    keys: Vec<usize>,
    output: [Vec<usize>; 2],
    condition: Option<JoinCondition>,
    schema: SchemaRef,
    /// The columns of results: those of the external table.
    given: SchemaRef,
    /// The columns of requests: the table's key.
    request_keys: SchemaRef,
    coder: RowConverter,
    keys_max: usize,
    cache: Cache,
    pace: Pace,
    /// Keys that are being looked up. For each, the batches that wait for it, with the index of the key in them.
    open: HashMap<Key, Vec<(u64, usize)>>,
    /// Requests that wait for an idle thread.
    backlog: VecDeque<Request>,
    threads: Option<Threads>,
    /// Since when a run that is stopping has waited without an answer.
    unanswered_since: Option<Duration>,
    site: Site,
}

/// A lookup request: encoded keys, and the same keys as columns.
struct Request {
    keys: Vec<Key>,
    rows: Batch,
}

/// The outcome of a request, and how long it took.
struct Response {
    keys: Vec<Key>,
    results: Result<Vec<Batch>>,
    elapsed: Duration,
}

struct Threads {
    requests: Sender<Request>,
    responses: Receiver<Response>,
}

impl AsyncLookup {
    fn new(step: &LookupStep, schema: SchemaRef, site: &Site, wake: SyncActivator) -> Result<Self> {
        let given = step.lookup.schema();
        let request_keys: SchemaRef = Arc::new(given.project(step.lookup.key()).map_err(from_arrow)?);
        let fields = request_keys.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        let limits = step.lookup.asking();
        Ok(AsyncLookup {
            kind: step.kind,
            keys: step.keys.clone(),
            output: step.output.clone(),
            condition: step.condition.clone(),
            schema,
            given,
            coder: RowConverter::new(fields.collect()).map_err(from_arrow)?,
            request_keys,
            keys_max: limits.keys_max.max(1),
            cache: Cache::new(limits),
            pace: Pace::new(limits),
            open: HashMap::new(),
            backlog: VecDeque::new(),
            threads: Some(Threads::start(&step.table, &step.lookup, limits, &site.local.context, &wake)?),
            unanswered_since: None,
            site: site.clone(),
        })
    }

    /// Looks up the keys of `rows`, batch number `id`, in the cache, and requests those that are not there.
    fn take(&mut self, id: u64, rows: Batch) -> Result<Waiting> {
        let columns: Vec<ArrayRef> = self.keys.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let nulls = nulls_in(&columns);
        let coded = self.coder.convert_columns(&columns).map_err(from_arrow)?;
        let now = self.site.local.context.clock.monotonic();
        let mut numbers: HashMap<&[u8], u32> = HashMap::new();
        let mut keys = Vec::with_capacity(rows.num_rows());
        let (mut results, mut fresh, mut fresh_rows) = (Vec::new(), Vec::new(), Vec::new());
        let (mut hits, mut missing) = (0, 0);
        for row in 0..rows.num_rows() {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                keys.push(None);
                continue;
            }
            let bytes = coded.row(row).data();
            if let Some(number) = numbers.get(bytes) {
                keys.push(Some(*number));
                continue;
            }
            let number = results.len() as u32;
            numbers.insert(bytes, number);
            keys.push(Some(number));
            let known = self.cache.get(bytes, now);
            hits += u64::from(known.is_some());
            if known.is_none() {
                missing += 1;
                match self.open.get_mut(bytes) {
                    Some(waiting) => waiting.push((id, number as usize)),
                    None => {
                        let key: Key = bytes.into();
                        self.open.insert(Arc::clone(&key), vec![(id, number as usize)]);
                        fresh.push(key);
                        fresh_rows.push(row as u32);
                    }
                }
            }
            results.push(known);
        }
        self.site.counters.count_lookup_keys(hits, missing as u64);
        self.pace.record_batch(rows.num_rows(), fresh.len());
        let picks = UInt32Array::from(fresh_rows);
        let columns = columns.iter().map(|column| take(column, &picks, None).map_err(from_arrow));
        let request_keys = batch_of(Arc::clone(&self.request_keys), columns.collect::<Result<_>>()?, fresh.len())?;
        let mut from = 0;
        while from < fresh.len() {
            let count = self.keys_max.min(fresh.len() - from);
            let keys = fresh[from..from + count].to_vec();
            self.backlog.push_back(Request { keys, rows: request_keys.slice(from, count) });
            from += count;
        }
        self.dispatch();
        Ok(Waiting { rows, keys, results, missing })
    }

    /// Handles finished requests. `on_result` is called for each waiting batch, with the index of the key in it and the result.
    fn poll_responses(&mut self, mut on_result: impl FnMut(u64, usize, &LookupResult)) -> Result<()> {
        loop {
            let Some(threads) = &self.threads else { return Ok(()) };
            let Response { keys, results, elapsed } = match threads.responses.try_recv() {
                Ok(response) => response,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Err(Error::internal("a thread that asks panicked")),
            };
            let results = results?;
            if results.len() != keys.len() {
                return Err(Error::internal(format!("{} answers to {} keys", results.len(), keys.len())));
            }
            self.site.counters.count_lookup_response(elapsed);
            self.pace.record_response(elapsed);
            self.unanswered_since = None;
            let now = self.site.local.context.clock.monotonic();
            for (key, result) in keys.into_iter().zip(results) {
                let result = Arc::new(result);
                for (id, place) in self.open.remove(&key).unwrap_or_default() {
                    on_result(id, place, &result);
                }
                self.cache.put(key, result, now);
            }
            self.dispatch();
        }
        self.site.counters.set_cached_keys(self.cache.entries.len());
        Ok(())
    }

    /// Fails if the run is to stop, and the table has not answered for [`STOP_TIMEOUT`] since. A drain waits.
    fn check_stop(&mut self) -> Result<()> {
        let control = &self.site.local.control;
        if self.open.is_empty() || !control.stopping() || control.draining() {
            return Ok(());
        }
        let now = self.site.local.context.clock.monotonic();
        if now.saturating_sub(*self.unanswered_since.get_or_insert(now)) < STOP_TIMEOUT {
            return Ok(());
        }
        let error =
            Error::unavailable(format!("the run has stopped with keys that are not answered: {}", self.open.len()));
        Err(error.help("the next run goes on from the last checkpoint, and repeats the lookups"))
    }

    fn publish_room(&self) {
        self.site.local.lookup_room.set(self.site.id, self.pace.room(self.open.len()));
    }

    /// Hands queued requests to idle threads.
    fn dispatch(&mut self) {
        let Some(threads) = &self.threads else { return };
        while let Some(request) = self.backlog.pop_front() {
            if let Err(refused) = threads.requests.try_send(request) {
                // a thread that has ended is noticed when responses are received
                self.backlog.push_front(refused.into_inner());
                return;
            }
        }
    }

    /// Drops all requests and lets the threads end.
    fn close(&mut self) {
        self.backlog.clear();
        self.open.clear();
        self.threads = None;
    }

    /// Joins the rows of a batch with the lookup results for its keys.
    fn join(&self, batch: &Waiting) -> Result<Vec<Batch>> {
        let results: Vec<&Batch> =
            batch.results.iter().map(|result| result.as_deref().expect("all are there")).collect();
        let mut starts = Vec::with_capacity(results.len() + 1);
        let mut count = 0;
        for result in &results {
            starts.push(count);
            count += result.num_rows();
        }
        starts.push(count);
        let given = concat_batches(&self.given, results.iter().copied()).map_err(from_arrow)?;
        let mut out = Vec::new();
        let (mut left, mut right, mut from): (Vec<u32>, Vec<u32>, usize) = (Vec::new(), Vec::new(), 0);
        let rows = batch.keys.len();
        for row in 0..rows {
            let range = batch.keys[row].map_or(0..0, |key| starts[key as usize]..starts[key as usize + 1]);
            left.resize(left.len() + range.len(), row as u32);
            right.extend(range.map(|place| place as u32));
            if left.len() >= BATCH_ROWS || row + 1 == rows {
                let pairs = (std::mem::take(&mut left), std::mem::take(&mut right));
                out.push(self.leave(&batch.rows, &given, from..row + 1, pairs)?);
                from = row + 1;
            }
        }
        out.retain(|batch| batch.num_rows() > 0);
        Ok(out)
    }

    /// The joined rows of those `pairs` that meet the condition. A left join adds the rows in `range` that are in no such pair.
    fn leave(
        &self,
        rows: &Batch,
        given: &Batch,
        range: Range<usize>,
        (mut left, mut right): (Vec<u32>, Vec<u32>),
    ) -> Result<Batch> {
        if let Some(condition) = &self.condition {
            let picks = [UInt32Array::from(left.clone()), UInt32Array::from(right.clone())];
            let read = |&(side, column): &(usize, usize)| {
                let rows = if side == 0 { rows } else { given };
                take(rows.column(column), &picks[side], None).map_err(from_arrow)
            };
            let columns = condition.reads.iter().map(read).collect::<Result<Vec<_>>>()?;
            let holds = condition.expr.holds(&batch_of(Arc::clone(&condition.schema), columns, left.len())?)?;
            let kept = (0..left.len()).filter(|&pair| holds[pair]);
            (left, right) = kept.map(|pair| (left[pair], right[pair])).unzip();
        }
        let mut right: Vec<Option<u32>> = right.into_iter().map(Some).collect();
        if self.kind == JoinKind::Left {
            let mut unmatched = vec![true; range.len()];
            left.iter().for_each(|row| unmatched[*row as usize - range.start] = false);
            left.extend(range.clone().filter(|row| unmatched[row - range.start]).map(|row| row as u32));
            right.resize(left.len(), None);
        }
        let count = left.len();
        let (left, right) = (UInt32Array::from(left), UInt32Array::from(right));
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        for &column in &self.output[0] {
            columns.push(take(rows.column(column), &left, None).map_err(from_arrow)?);
        }
        for &column in &self.output[1] {
            columns.push(match given.num_rows() {
                0 => new_null_array(self.given.field(column).data_type(), count),
                _ => take(given.column(column), &right, None).map_err(from_arrow)?,
            });
        }
        batch_of(Arc::clone(&self.schema), columns, count)
    }
}

impl Threads {
    /// Starts as many threads as may send requests at once. They end when the returned value is dropped.
    fn start(
        table: &str,
        lookup: &Arc<dyn Lookup>,
        limits: Asking,
        context: &Context,
        wake: &SyncActivator,
    ) -> Result<Self> {
        let count = limits.parallelism.max(1);
        let (requests, given) = bounded::<Request>(count);
        let (sender, responses) = bounded(count);
        for _ in 0..count {
            let (lookup, context, wake) = (Arc::clone(lookup), context.clone(), wake.clone());
            let (given, sender, place) = (given.clone(), sender.clone(), format!("table \"{table}\""));
            let run = move || {
                let mut client = None;
                for Request { keys, rows } in given {
                    let since = context.clock.monotonic();
                    let client = client.get_or_insert_with(|| lookup.open(&context));
                    let results = match client {
                        Ok(client) => client.ask(&rows),
                        Err(error) => Err(error.clone()),
                    };
                    let results = results.map_err(|error| error.within(place.clone()));
                    let elapsed = context.clock.monotonic().saturating_sub(since);
                    if sender.send(Response { keys, results, elapsed }).is_err() || wake.activate().is_err() {
                        return;
                    }
                }
            };
            let thread = std::thread::Builder::new().name("lookup".into()).spawn(run);
            thread.map_err(|error| Error::unavailable(format!("cannot start a thread for lookups: {error}")))?;
        }
        Ok(Threads { requests, responses })
    }
}

/// LRU cache of lookup results.
struct Cache {
    rows_max: usize,
    ttl: Option<Duration>,
    entries: HashMap<Key, Entry>,
    /// Uses of keys, oldest first. Only the last use of a key counts; older ones stay until [`Cache::evict`] removes them.
    used: VecDeque<(u64, Key)>,
    uses: u64,
}

struct Entry {
    result: LookupResult,
    since: Duration,
    /// Number of the last use.
    used: u64,
}

impl Cache {
    fn new(limits: Asking) -> Self {
        Cache {
            rows_max: limits.cache_rows,
            ttl: limits.cache_ttl,
            entries: HashMap::new(),
            used: VecDeque::new(),
            uses: 0,
        }
    }

    /// The cached result for `key`, if there is one that has not expired.
    fn get(&mut self, key: &[u8], now: Duration) -> Option<LookupResult> {
        let old = |entry: &Entry| self.ttl.is_some_and(|ttl| now.saturating_sub(entry.since) >= ttl);
        let (known, entry) = self.entries.get_key_value(key)?;
        if old(entry) {
            self.entries.remove(key);
            return None;
        }
        let known = Arc::clone(known);
        self.uses += 1;
        self.used.push_back((self.uses, Arc::clone(&known)));
        let entry = self.entries.get_mut(key)?;
        entry.used = self.uses;
        let result = Arc::clone(&entry.result);
        self.evict();
        Some(result)
    }

    fn put(&mut self, key: Key, result: LookupResult, now: Duration) {
        if self.rows_max == 0 {
            return;
        }
        self.uses += 1;
        self.used.push_back((self.uses, Arc::clone(&key)));
        self.entries.insert(key, Entry { result, since: now, used: self.uses });
        self.evict();
    }

    /// Evicts the least recently used keys while there are too many, and removes outdated entries of `used` when they pile up.
    fn evict(&mut self) {
        while self.entries.len() > self.rows_max {
            let Some((use_, key)) = self.used.pop_front() else { return };
            if self.entries.get(&key).is_some_and(|entry| entry.used == use_) {
                self.entries.remove(&key);
            }
        }
        if self.used.len() > 2 * self.entries.len() + BATCH_ROWS {
            let entries = &self.entries;
            self.used.retain(|(use_, key)| entries.get(key).is_some_and(|entry| entry.used == *use_));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::Schema;

    fn key(number: u32) -> Key {
        number.to_be_bytes().as_slice().into()
    }

    #[test]
    fn cache_evicts_by_lru_and_ttl() {
        let ttl = Some(Duration::from_secs(10));
        let mut cache = Cache::new(Asking { parallelism: 1, keys_max: 1, cache_rows: 3, cache_ttl: ttl });
        let result: LookupResult = Arc::new(Batch::new_empty(Arc::new(Schema::empty())));
        let at = Duration::from_secs;
        (1..=3).for_each(|number| cache.put(key(number), Arc::clone(&result), at(0)));
        assert!(cache.get(&key(1), at(1)).is_some());
        cache.put(key(4), Arc::clone(&result), at(5));
        assert!(cache.get(&key(2), at(5)).is_none(), "it was used least lately");
        assert!([1, 3, 4].iter().all(|number| cache.get(&key(*number), at(9)).is_some()));
        assert!(cache.get(&key(1), at(10)).is_none(), "it is too old");
        assert!(cache.get(&key(4), at(14)).is_some());
        for number in 0..100_000 {
            cache.put(key(number % 7), Arc::clone(&result), at(20));
            cache.get(&key(number % 5), at(20));
            assert!(cache.entries.len() <= 3 && cache.used.len() <= 2 * 3 + BATCH_ROWS + 1);
        }
    }
}
