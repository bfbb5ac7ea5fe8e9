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

mod cache;
mod joiner;
pub(crate) mod pacing;

use super::failing_rows::count_bad_records;
use super::setup::with_state;
use super::{Rows, Site, epoch_of};
use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use cache::Cache;
use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded};
use highwater_connector::bad::Refused;
use highwater_connector::{Asking, Context, Lookup};
use highwater_core::batch::changes::weights;
use highwater_core::batch::keys::nulls_in;
use highwater_core::batch::{Batch, batch_of, from_arrow};
use highwater_core::error::{Error, Result};
use highwater_core::time::Epoch;
use highwater_plan::{Emit, LookupRetry, LookupStep};
use joiner::Joiner;
use pacing::{LookupRoom, Pace};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use timely::dataflow::channels::pact::ParallelizationContract;
use timely::dataflow::operators::Capability;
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
    room: Rc<LookupRoom>,
    site: Site,
) -> Result<Rows<'scope>> {
    let scope = input.scope();
    let mut builder = OperatorBuilder::new(site.name(), scope);
    let mut batches = builder.new_input(input, pact);
    builder.set_notify_for(0, timely::progress::operate::FrontierInterest::Never);
    let (mut rows, stream) = OutputPort::new(&mut builder);
    let wake = scope.worker().sync_activator_for(builder.operator_info().address.to_vec());
    let activator = scope.activator_for(builder.operator_info().address);
    let (builder, mut lookup) = with_state(builder, AsyncLookup::new(step, room, &site, wake))?;
    lookup.publish_room();

    builder.build(move |_| {
        let mut waiting: BTreeMap<u64, (Capability<Epoch>, Waiting)> = BTreeMap::new();
        let mut next = 0;
        let mut check_at = Duration::ZERO;
        move |_| {
            let _busy = site.busy();
            let mut done: Vec<u64> = Vec::new();
            batches.for_each(|capability, packet| {
                let taken = site.attempt(|| lookup.take(next, site.take_input(packet)?));
                if let Some(batch) = taken {
                    if batch.missing == 0 {
                        done.push(next);
                    }
                    waiting.insert(next, (capability.delayed(&epoch_of(&capability), 0), batch));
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
                lookup.retry_misses()?;
                lookup.check_stop()
            });
            if completed.is_none() || site.local.control.failed() {
                waiting.clear();
                lookup.close();
                return;
            }
            lookup.publish_room();

            // A batch leaves as soon as all its keys are resolved, and may overtake earlier ones.
            for id in done {
                let (capability, batch) = waiting.remove(&id).expect("what is done has waited");
                let Some(joined) = site.attempt(|| lookup.joiner.join(&batch)) else { return };
                joined.iter().for_each(|batch| site.counters.count_output(batch.num_rows()));
                rows.send(&capability, joined.into_iter().map(Packet::Rows));
            }

            // Responses wake the operator, but retries and a request to stop do not.
            let oldest = waiting.first_key_value().map(|(_, (capability, _))| *capability.time());
            let now = site.local.context.clock.monotonic();
            site.counters.set_next_epoch(oldest, now);
            let wake_at = lookup.misses.front().map_or(Duration::MAX, |(at, _)| *at).min(now + STOP_CHECK_INTERVAL);
            if oldest.is_some() && (now >= check_at || wake_at < check_at) {
                check_at = wake_at;
                activator.activate_after(wake_at.saturating_sub(now));
            }
        }
    });
    Ok(stream)
}

/// A batch with unresolved keys.
struct Waiting {
    rows: Batch,
    /// For each row, the index of its key among the batch's distinct keys; `None` if the key contains a NULL, and for a retraction.
    keys: Vec<Option<u32>>,
    results: Vec<Option<LookupResult>>,
    missing: usize,
}

/// The lookup operator's cache, its open requests and its threads.
struct AsyncLookup {
    table: String,
    joiner: Joiner,
    /// The columns of the input that are the key.
    keys: Vec<usize>,
    /// The columns of requests: the table's key.
    request_keys: SchemaRef,
    coder: RowConverter,
    keys_max: usize,
    cache: Cache,
    pace: Pace,
    /// Keys that are being looked up, with the batches that wait for each.
    open: HashMap<Key, Vec<Waiter>>,
    retry: Option<LookupRetry>,
    /// Keys that had no rows, each after the time of its next lookup, earliest first.
    misses: VecDeque<(Duration, Key)>,
    /// Requests that wait for an idle thread.
    backlog: VecDeque<Request>,
    threads: Option<Threads>,
    /// Since when a run that is stopping has waited without an answer.
    unanswered_since: Option<Duration>,
    /// Tells the sources of this worker how many rows it can take.
    room: Rc<LookupRoom>,
    site: Site,
}

/// A batch that waits for a key.
struct Waiter {
    batch: u64,
    /// The index of the key among the batch's distinct keys.
    place: usize,
    /// The lookups that have found nothing since the batch came.
    misses: u32,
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
    /// The bad records that the table has tolerated.
    refused: Vec<Refused>,
    elapsed: Duration,
}

struct Threads {
    requests: Sender<Request>,
    responses: Receiver<Response>,
}

impl AsyncLookup {
    fn new(step: &LookupStep, room: Rc<LookupRoom>, site: &Site, wake: SyncActivator) -> Result<Self> {
        let schema = Arc::clone(&site.local.plan.steps[site.id].schema);
        let given = step.lookup.schema();
        let request_keys: SchemaRef = Arc::new(given.project(step.lookup.key()).map_err(from_arrow)?);
        let fields = request_keys.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        let limits = step.lookup.asking();
        Ok(AsyncLookup {
            table: step.table.clone(),
            joiner: Joiner::new(step, schema, site.local.plan.steps[site.id].emit == Emit::Updating),
            keys: step.keys.clone(),
            coder: RowConverter::new(fields.collect()).map_err(from_arrow)?,
            request_keys,
            keys_max: limits.keys_max.max(1),
            cache: Cache::new(limits),
            pace: Pace::new(limits),
            open: HashMap::new(),
            retry: step.retry,
            misses: VecDeque::new(),
            backlog: VecDeque::new(),
            threads: Some(Threads::start(&step.table, &step.lookup, limits, &site.local.context, &wake)?),
            unanswered_since: None,
            room,
            site: site.clone(),
        })
    }

    /// Looks up the keys of `rows`, batch number `id`, in the cache, and requests those that are not there.
    fn take(&mut self, id: u64, rows: Batch) -> Result<Waiting> {
        let columns: Vec<ArrayRef> = self.keys.iter().map(|column| Arc::clone(rows.column(*column))).collect();
        let nulls = nulls_in(&columns);
        let weights = self.joiner.is_updating.then(|| weights(&rows));
        let coded = self.coder.convert_columns(&columns).map_err(from_arrow)?;
        let now = self.site.local.context.clock.monotonic();
        let mut numbers: HashMap<&[u8], u32> = HashMap::new();
        let mut keys = Vec::with_capacity(rows.num_rows());
        let (mut results, mut fresh) = (Vec::new(), Vec::new());
        let (mut hits, mut missing) = (0, 0);
        for row in 0..rows.num_rows() {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) || weights.is_some_and(|weights| weights[row] < 0)
            {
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
                let waiter = Waiter { batch: id, place: number as usize, misses: 0 };
                match self.open.get_mut(bytes) {
                    Some(waiting) => waiting.push(waiter),
                    None => {
                        let key: Key = bytes.into();
                        self.open.insert(Arc::clone(&key), vec![waiter]);
                        fresh.push(key);
                    }
                }
            }
            results.push(known);
        }
        self.site.counters.count_lookup_keys(hits, missing as u64);
        self.pace.record_batch(rows.num_rows(), fresh.len());
        self.request(&fresh)?;
        Ok(Waiting { rows, keys, results, missing })
    }

    fn request(&mut self, keys: &[Key]) -> Result<()> {
        let parser = self.coder.parser();
        let columns = self.coder.convert_rows(keys.iter().map(|key| parser.parse(key))).map_err(from_arrow)?;
        let rows = batch_of(Arc::clone(&self.request_keys), columns, keys.len())?;
        for (number, keys) in keys.chunks(self.keys_max).enumerate() {
            self.backlog
                .push_back(Request { keys: keys.to_vec(), rows: rows.slice(number * self.keys_max, keys.len()) });
        }
        self.dispatch();
        Ok(())
    }

    /// Requests the keys whose retry is due.
    fn retry_misses(&mut self) -> Result<()> {
        let now = self.site.local.context.clock.monotonic();
        let due = self.misses.partition_point(|(at, _)| *at <= now);
        let keys: Vec<Key> = self.misses.drain(..due).map(|(_, key)| key).collect();
        if keys.is_empty() { Ok(()) } else { self.request(&keys) }
    }

    /// Takes the waiters for which `result` is final. For the others `key` is looked up again.
    fn resolve(&mut self, key: Key, result: &LookupResult, now: Duration) -> Vec<Waiter> {
        let mut waiters = self.open.remove(&key).unwrap_or_default();
        let Some(retry) = self.retry.filter(|_| result.num_rows() == 0) else {
            self.cache.put(key, Arc::clone(result), now);
            return waiters;
        };
        let exhausted = waiters.extract_if(.., |waiter| waiter.misses == retry.attempts).collect();
        if !waiters.is_empty() {
            waiters.iter_mut().for_each(|waiter| waiter.misses += 1);
            self.misses.push_back((now.saturating_add(retry.delay), Arc::clone(&key)));
            self.open.insert(key, waiters);
        }
        exhausted
    }

    /// Handles finished requests. `on_result` is called for each waiting batch, with the index of the key in it and the result.
    fn poll_responses(&mut self, mut on_result: impl FnMut(u64, usize, &LookupResult)) -> Result<()> {
        loop {
            let Some(threads) = &self.threads else { return Ok(()) };
            let Response { keys, results, refused, elapsed } = match threads.responses.try_recv() {
                Ok(response) => response,
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Err(Error::internal("a lookup thread panicked")),
            };
            let results = results?;
            if results.len() != keys.len() {
                return Err(Error::internal(format!("{} answers to {} keys", results.len(), keys.len())));
            }
            count_bad_records(&self.site, self.site.id, &self.table, &refused);
            self.site.counters.count_lookup_response(elapsed);
            self.pace.record_response(elapsed);
            let now = self.site.local.context.clock.monotonic();
            for (key, result) in keys.into_iter().zip(results) {
                let result = Arc::new(result);
                for waiter in self.resolve(key, &result, now) {
                    self.unanswered_since = None;
                    on_result(waiter.batch, waiter.place, &result);
                }
            }
            self.dispatch();
        }
        self.site.counters.set_cached_keys(self.cache.len());
        Ok(())
    }

    /// Fails if the run is to stop, and no key has been resolved for [`STOP_TIMEOUT`] since. A drain waits.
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
        Err(error.help("the next run resumes from the last checkpoint, and repeats the lookups"))
    }

    fn publish_room(&self) {
        self.room.set(self.site.id, self.pace.room(self.open.len()));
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
        self.misses.clear();
        self.open.clear();
        self.threads = None;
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
                    let refused = client.as_mut().map(|client| client.take_refused()).unwrap_or_default();
                    let elapsed = context.clock.monotonic().saturating_sub(since);
                    if sender.send(Response { keys, results, refused, elapsed }).is_err() || wake.activate().is_err() {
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
