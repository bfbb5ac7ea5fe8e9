//! The rows of all materialized views, as of the same epoch, behind one lock.
//!
//! The rows of a view are the sum of its *layers*. A layer is a consolidated batch of changes with weights, and at least twice
//! as large as the next one. The changes of an epoch become a new layer; layers of similar size are merged outside the lock. So
//! a change is merged again only when the number of rows doubles. A reader takes the list of layers and sums them up on its own
//! thread.
//!
//! Changes of the last epochs are kept for subscriptions, one copy for all of them, up to a limit in bytes. A subscription that
//! falls further behind gets an error and ends. The pipeline never waits for a subscriber.

use super::layer::Layer;
use crate::metrics::StepCounters;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::Batch;
use highwater_core::batch::changes::consolidated;
use highwater_core::error::Result;
use highwater_core::time::{Epoch, Watermark};
use highwater_plan::{Plan, StepId};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Limit for the recent changes of a view that are kept for subscriptions, in bytes.
const RECENT_BYTES_MAX: usize = 64 << 20;

/// Limit for the recent changes of a view, in epochs that have changes.
const RECENT_EPOCHS_MAX: usize = 1024;

/// Name and columns of a materialized view.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViewInfo {
    /// The view's name.
    pub name: String,
    /// The view's columns.
    pub schema: SchemaRef,
}

/// The materialized views of a run, with their rows.
pub struct ViewStore {
    views: Vec<ViewInfo>,
    /// False in a process without worker 0, which has no rows of views.
    is_local: bool,
    recent_bytes_max: usize,
    /// The memory limit of the process, which queries must not make it exceed.
    pub(super) memory_limit: Option<u64>,
    state: Mutex<State>,
    changed: Condvar,
}

/// The state of all views at the last complete epoch.
#[derive(Default)]
struct State {
    /// The last complete epoch; none before the first one.
    epoch: Option<Epoch>,
    /// True if no more epochs will come.
    ended: bool,
    held: Vec<Held>,
}

/// The rows of one view, and its recent changes.
struct Held {
    layers: Vec<Layer>,
    mark: Watermark,
    recent: VecDeque<Recent>,
    recent_bytes: usize,
    /// The last epoch whose changes were dropped from `recent` to stay within its limits.
    dropped_until: Option<Epoch>,
    subscribers: usize,
}

/// The changes of one epoch.
#[derive(Clone)]
pub struct Recent {
    /// The epoch.
    pub epoch: Epoch,
    /// The watermark at the end of the epoch.
    pub mark: Watermark,
    /// The consolidated changes, with weights.
    pub changes: Batch,
}

/// All views at one epoch.
pub struct Snapshot {
    /// The epoch.
    pub epoch: Epoch,
    /// The layers and the watermark of each view.
    pub views: Vec<(Vec<Layer>, Watermark)>,
}

/// The next changes for a subscription.
pub struct ViewChanges {
    /// The changes, epoch by epoch.
    pub recent: Vec<Recent>,
    /// The last complete epoch.
    pub epoch: Epoch,
    /// The view's watermark at the end of that epoch.
    pub mark: Watermark,
    /// True if no more epochs will come.
    pub ended: bool,
}

/// The error of a subscription that is too slow: changes after this epoch were dropped before it took them.
pub struct Lagged(pub Epoch);

impl State {
    fn snapshot(&self) -> Option<Snapshot> {
        let epoch = self.epoch?;
        let views = self.held.iter().map(|held| (held.layers.clone(), held.mark)).collect();
        Some(Snapshot { epoch, views })
    }
}

impl ViewStore {
    /// An empty store for `views`. `is_local` is true in the process with worker 0, which alone can answer queries.
    pub fn new(views: Vec<ViewInfo>, is_local: bool) -> Self {
        let held = || Held {
            layers: Vec::new(),
            mark: Watermark::NONE,
            recent: VecDeque::new(),
            recent_bytes: 0,
            dropped_until: None,
            subscribers: 0,
        };
        let state = State { epoch: None, ended: false, held: views.iter().map(|_| held()).collect() };
        let (state, changed) = (Mutex::new(state), Condvar::new());
        ViewStore { views, is_local, recent_bytes_max: RECENT_BYTES_MAX, memory_limit: None, state, changed }
    }

    /// An empty store for the views of `plan`; for `is_local` see [`ViewStore::new`].
    pub fn of(plan: &Plan, is_local: bool) -> Self {
        let view =
            |(id, name): (StepId, &str)| ViewInfo { name: name.to_owned(), schema: Arc::clone(&plan.steps[id].schema) };
        ViewStore {
            memory_limit: plan.settings.memory_limit,
            ..ViewStore::new(plan.views().map(view).collect(), is_local)
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // a panic leaves no half-made change behind
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All views, in the plan's order.
    pub fn list(&self) -> Vec<ViewInfo> {
        self.views.clone()
    }

    /// True if the rows of the views are in this process.
    pub fn is_local(&self) -> bool {
        self.is_local
    }

    /// Publishes a complete epoch: for each view its new layers, if they have changed, and its watermark.
    pub fn publish(&self, epoch: Epoch, updates: Vec<ViewUpdate>) {
        let mut old = Vec::new();
        let mut state = self.lock();
        for (held, ViewUpdate { layers, changes, mark }) in state.held.iter_mut().zip(updates) {
            held.mark = mark;
            if let Some(layers) = layers {
                old.push(std::mem::replace(&mut held.layers, layers));
            }
            if let Some(changes) = changes.filter(|_| held.subscribers > 0) {
                held.recent_bytes += changes.get_array_memory_size();
                held.recent.push_back(Recent { epoch, mark, changes });
                // the newest changes stay whatever their size: no subscriber could have taken them yet
                while (held.recent_bytes > self.recent_bytes_max && held.recent.len() > 1)
                    || held.recent.len() > RECENT_EPOCHS_MAX
                {
                    let Some(first) = held.recent.pop_front() else { break };
                    held.recent_bytes -= first.changes.get_array_memory_size();
                    held.dropped_until = Some(first.epoch);
                }
            }
        }
        state.epoch = Some(epoch);
        drop(state);
        self.changed.notify_all();
        // old layers that no reader holds any more are freed outside the lock
        drop(old);
    }

    /// Records that all epochs up to `epoch` are complete. Those that were not [published](ViewStore::publish) have
    /// changed nothing.
    pub fn reach(&self, epoch: Epoch) {
        let mut state = self.lock();
        if state.epoch.is_none_or(|before| before < epoch) {
            state.epoch = Some(epoch);
            drop(state);
            self.changed.notify_all();
        }
    }

    /// Records that no more epochs will come.
    pub fn end(&self) {
        self.lock().ended = true;
        self.changed.notify_all();
    }

    /// True if no more epochs will come.
    pub fn ended(&self) -> bool {
        self.lock().ended
    }

    /// The views at the last complete epoch. Waits for the first one, at most for `timeout`. The flag is true if no more
    /// epochs will come.
    pub fn snapshot(&self, timeout: Duration) -> (Option<Snapshot>, bool) {
        let state = self.wait_for_first_epoch(timeout);
        (state.snapshot(), state.ended)
    }

    /// As [`ViewStore::snapshot`], for the start of a subscription: changes of `view` are kept from then on, until
    /// [`ViewStore::unsubscribe`].
    pub fn subscribe(&self, view: usize, timeout: Duration) -> (Option<Snapshot>, bool) {
        let mut state = self.wait_for_first_epoch(timeout);
        let snapshot = state.snapshot();
        state.held[view].subscribers += usize::from(snapshot.is_some());
        (snapshot, state.ended)
    }

    /// Waits until the first epoch is complete or the run has ended, at most for `timeout`.
    fn wait_for_first_epoch(&self, timeout: Duration) -> MutexGuard<'_, State> {
        let nothing = |state: &mut State| state.epoch.is_none() && !state.ended;
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, nothing);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Ends a subscription of `view`. After the last one its changes are kept no longer.
    pub fn unsubscribe(&self, view: usize) {
        let held = &mut self.lock().held[view];
        held.subscribers -= 1;
        if held.subscribers == 0 {
            (held.recent_bytes, held.dropped_until) = (0, None);
            held.recent.clear();
        }
    }

    /// The changes of `view` after epoch `since`. Waits for the next epoch, at most for `timeout`, and returns `None` if none
    /// has come.
    pub fn changes_after(&self, view: usize, since: Epoch, timeout: Duration) -> Result<Option<ViewChanges>, Lagged> {
        let state = self.lock();
        let nothing = |state: &mut State| state.epoch.is_none_or(|epoch| epoch <= since) && !state.ended;
        let (state, waited) =
            self.changed.wait_timeout_while(state, timeout, nothing).unwrap_or_else(PoisonError::into_inner);
        let held = &state.held[view];
        if held.dropped_until.is_some_and(|dropped| dropped > since) {
            return Err(Lagged(since));
        }
        if waited.timed_out() {
            return Ok(None);
        }
        let recent = held.recent.iter().filter(|recent| recent.epoch > since).cloned().collect();
        Ok(Some(ViewChanges {
            recent,
            epoch: state.epoch.unwrap_or(since).max(since),
            mark: held.mark,
            ended: state.ended,
        }))
    }
}

/// The effect of an epoch on one view.
pub struct ViewUpdate {
    /// All rows of the view, as layers; `None` if they have not changed.
    pub layers: Option<Vec<Layer>>,
    /// The consolidated changes; `None` if there are none.
    pub changes: Option<Batch>,
    /// The watermark at the epoch's end.
    pub mark: Watermark,
}

/// The layers of one view, on the worker that adds to them.
pub struct Layers {
    /// The view's columns and the weight.
    schema: SchemaRef,
    layers: Vec<Layer>,
    /// The layers of the changes since the last update.
    unpublished: Vec<Layer>,
    mark: Watermark,
}

impl Layers {
    /// A view without rows; `schema` includes the weight.
    pub fn new(schema: SchemaRef) -> Self {
        Layers { schema, layers: Vec::new(), unpublished: Vec::new(), mark: Watermark::NONE }
    }

    /// Adds the changes of an epoch, which have weights, and its watermark.
    pub fn add(&mut self, changes: &[Batch], mark: Watermark) -> Result<()> {
        self.mark = mark;
        if changes.iter().all(|changes| changes.num_rows() == 0) {
            return Ok(());
        }
        push_layer(&mut self.unpublished, consolidated(changes, &self.schema)?, &self.schema)
    }

    /// The effect of the epochs that were added since the last call.
    pub fn take_update(&mut self, cells: &StepCounters) -> Result<ViewUpdate> {
        let mark = self.mark;
        let changes = match self.unpublished.drain(..).map(|layer| layer.rows).collect::<Vec<_>>().as_slice() {
            [] => None,
            [only] => Some(only.clone()),
            several => Some(consolidated(several, &self.schema)?).filter(|changes| changes.num_rows() > 0),
        };
        let Some(changes) = changes else { return Ok(ViewUpdate { layers: None, changes: None, mark }) };
        push_layer(&mut self.layers, changes.clone(), &self.schema)?;
        let rows = self.layers.iter().map(|layer| layer.rows.num_rows()).sum();
        let bytes = self.layers.iter().map(|layer| layer.rows.get_array_memory_size()).sum();
        cells.set_view_size(rows, bytes);
        Ok(ViewUpdate { layers: Some(self.layers.clone()), changes: Some(changes), mark })
    }
}

/// Appends a consolidated `layer` unless it is empty, and merges layers of similar size.
fn push_layer(layers: &mut Vec<Layer>, mut layer: Batch, schema: &SchemaRef) -> Result<()> {
    while let Some(larger) = layers.pop_if(|larger| larger.rows.num_rows() < 2 * layer.num_rows()) {
        layer = consolidated(&[larger.rows, layer], schema)?;
    }
    layers.extend(Some(layer).filter(|layer| layer.num_rows() > 0).map(Layer::new));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Metrics;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use highwater_core::batch::changes::{present_rows, weights};
    use highwater_core::time::SystemClock;
    use std::collections::BTreeMap;

    const NO_TIME: Duration = Duration::ZERO;

    fn schema() -> SchemaRef {
        let field = |name| Field::new(name, DataType::Int64, false);
        Arc::new(Schema::new(vec![field("n"), field("weight")]))
    }

    fn changes(rows: &[(i64, i64)]) -> Batch {
        let column = |of: fn(&(i64, i64)) -> i64| Arc::new(rows.iter().map(of).collect::<Int64Array>()) as ArrayRef;
        highwater_core::batch::batch_of(schema(), vec![column(|row| row.0), column(|row| row.1)], rows.len()).unwrap()
    }

    /// A store for two views, one of which is written to.
    struct One {
        store: ViewStore,
        layers: Layers,
        cells: Arc<StepCounters>,
    }

    impl One {
        fn new(recent_bytes_max: usize) -> One {
            let view = |name: &str| ViewInfo { name: name.into(), schema: schema() };
            let mut store = ViewStore::new(vec![view("a"), view("b")], true);
            store.recent_bytes_max = recent_bytes_max;
            let step = highwater_plan::Step {
                name: "view a".into(),
                action: highwater_plan::Action::View("a".into()),
                inputs: Vec::new(),
                schema: schema(),
                emit: highwater_plan::Emit::Updating,
                lateness: 0,
                zone: None,
                begins_with_result: false,
                rules: Default::default(),
                view: None,
                expiry: None,
            };
            let plan = Plan {
                settings: Default::default(),
                steps: vec![step].into(),
                notes: Vec::new(),
                warnings: Vec::new(),
                choices: Default::default(),
                view_planner: None,
            };
            let cells = Metrics::new(&plan, 0, 1, Arc::new(SystemClock::default())).counters(0, 0);
            One { store, layers: Layers::new(schema()), cells }
        }

        fn put(&mut self, epoch: Epoch, rows: &[(i64, i64)]) {
            let mark = Watermark::at(epoch as i64);
            self.layers.add(&[changes(rows)], mark).unwrap();
            let changed = self.layers.take_update(&self.cells).unwrap();
            self.store.publish(epoch, vec![changed, ViewUpdate { layers: None, changes: None, mark }]);
        }

        fn rows(&self) -> (Epoch, Vec<i64>) {
            let (snapshot, _) = self.store.snapshot(NO_TIME);
            let snapshot = snapshot.unwrap();
            (snapshot.epoch, rows(&snapshot.views[0].0))
        }
    }

    fn rows(layers: &[Layer]) -> Vec<i64> {
        let layers: Vec<Batch> = layers.iter().map(|layer| layer.rows.clone()).collect();
        let rows = present_rows(&consolidated(&layers, &schema()).unwrap()).unwrap();
        rows.column(0).as_primitive::<Int64Type>().values().to_vec()
    }

    #[test]
    fn snapshots_sum_all_epochs_and_are_immutable() {
        let mut one = One::new(RECENT_BYTES_MAX);
        assert!(matches!(one.store.snapshot(NO_TIME), (None, false)));
        one.put(3, &[(1, 1), (2, 2), (4, -1), (4, 1)]);
        assert_eq!(one.rows(), (3, vec![1, 2, 2]));
        let (before, _) = one.store.snapshot(NO_TIME);
        one.put(4, &[(2, -1), (3, 1)]);
        one.put(5, &[]);
        assert_eq!(one.rows(), (5, vec![1, 2, 3]));
        assert_eq!(rows(&before.unwrap().views[0].0), [1, 2, 2]);
        one.store.reach(9);
        one.store.reach(7);
        assert_eq!(one.rows(), (9, vec![1, 2, 3]));
        one.store.end();
        assert!(matches!(one.store.snapshot(NO_TIME), (Some(_), true)));
    }

    #[test]
    fn layers_stay_few_and_sum_correctly() {
        let seed = highwater_testkit::seed();
        let mut random = <rand::rngs::StdRng as rand::SeedableRng>::seed_from_u64(seed);
        let mut number = |below: i64| rand::Rng::random_range(&mut random, 0..below);
        let mut one = One::new(RECENT_BYTES_MAX);
        let mut expected: BTreeMap<i64, i64> = BTreeMap::new();
        for epoch in 0..200 {
            let mut changed = Vec::new();
            for _ in 0..number(20) {
                let n = number(500);
                let total = expected.entry(n).or_default();
                let weight = if *total > 0 && number(2) == 0 { -1 } else { 1 };
                *total += weight;
                changed.push((n, weight));
            }
            one.put(epoch, &changed);
            let all: Vec<i64> =
                expected.iter().flat_map(|(n, times)| std::iter::repeat_n(*n, *times as usize)).collect();
            assert_eq!(one.rows(), (epoch, all), "seed {seed}");
            let layers = &one.layers.layers;
            assert!(
                layers.windows(2).all(|pair| pair[0].rows.num_rows() >= 2 * pair[1].rows.num_rows()),
                "seed {seed}"
            );
            let held = one.cells.held_rows();
            assert_eq!(held, layers.iter().map(|layer| layer.rows.num_rows() as u64).sum::<u64>(), "seed {seed}");
        }
    }

    #[test]
    fn subscribers_get_each_epoch_once_or_a_lag_error() {
        let mut one = One::new(3 * changes(&[(1, 1)]).get_array_memory_size());
        one.put(0, &[(1, 1)]);
        let (snapshot, _) = one.store.subscribe(0, NO_TIME);
        assert_eq!(snapshot.unwrap().epoch, 0);
        assert!(one.store.changes_after(0, 0, NO_TIME).is_ok_and(|update| update.is_none()));
        one.put(1, &[(2, 1)]);
        one.put(2, &[]);
        one.put(3, &[(1, -1), (1, 1)]);
        let update = one.store.changes_after(0, 0, NO_TIME).ok().flatten().unwrap();
        let changed: Vec<(Epoch, i64)> =
            update.recent.iter().map(|one| (one.epoch, weights(&one.changes)[0])).collect();
        assert_eq!((changed, update.epoch, update.mark), (vec![(1, 1)], 3, Watermark::at(3)));
        for epoch in 4..9 {
            one.put(epoch, &[(epoch as i64, 1)]);
        }
        assert!(one.store.changes_after(0, 3, NO_TIME).is_err(), "what came first is gone");
        let update = one.store.changes_after(0, 5, NO_TIME).ok().flatten().unwrap();
        assert_eq!(update.recent.iter().map(|one| one.epoch).collect::<Vec<_>>(), [6, 7, 8]);
        one.store.unsubscribe(0);
        one.put(9, &[(9, 1)]);
        assert_eq!(one.store.lock().held[0].recent.len(), 0, "nobody listens");
    }
}
