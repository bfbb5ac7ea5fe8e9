//! A context for tests that drive a part of the runtime without a dataflow.

use super::checkpoints::Checkpoints;
use super::file_scans::FileScans;
use super::local::Local;
use super::mode::Mode;
use super::partition_traffic::PartitionTraffic;
use crate::metrics::Metrics;
use crate::process::budget::Budget;
use crate::process::io_thread::Offload;
use highwater_builtin::Builtin;
use highwater_checkpoint::log::Log;
use highwater_checkpoint::store::Store;
use highwater_connector::Context;
use highwater_core::error::poison::lock;
use highwater_core::time::{Clock, Micros};
use highwater_plan::Plan;
use highwater_sql::Text;
use highwater_start::beginning::Beginning;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A clock that moves only when somebody sleeps on it.
#[derive(Debug, Default)]
pub struct StillClock(Mutex<Duration>);

impl Clock for StillClock {
    fn monotonic(&self) -> Duration {
        *lock(&self.0)
    }

    fn wall(&self) -> Micros {
        self.monotonic().as_micros() as Micros
    }

    fn sleep(&self, time: Duration) {
        *lock(&self.0) += time;
    }
}

/// The plan of `sql`, with the built-in connectors.
pub fn plan_of(sql: &str) -> Plan {
    highwater_sql::plan(Text { name: "test", sql }, &[], &Builtin::default()).unwrap()
}

impl Local {
    /// The only worker of a run without checkpoints. `context.clock.sleep` moves its clock.
    pub fn for_tests(plan: Plan) -> Local {
        let clock: Arc<dyn Clock> = Arc::new(StillClock::default());
        let context = Context { embedded_broker: None, clock: Arc::clone(&clock), workers: 1 };
        Local {
            partition_traffic: Arc::new(PartitionTraffic::new(&context, 1)),
            context,
            mode: Mode::Transient,
            worker: 0,
            workers: 0..1,
            control: Arc::default(),
            metrics: Arc::new(Metrics::new(&plan, 0, 1, clock)),
            budget: Budget::of(&plan.settings, 1, &Offload::default()).unwrap(),
            file_scans: Arc::new(FileScans::new(&plan)),
            probe: Default::default(),
            deliveries: Default::default(),
            origins: Default::default(),
            left_out: Default::default(),
            recorder: Default::default(),
            ended: Default::default(),
            plan: Arc::new(plan),
        }
    }

    /// The same as the first generation of a store in memory, whose background work is done by `offload`.
    pub fn with_checkpoints(self, offload: Offload) -> Local {
        let store = Store::in_memory("test");
        let generation = Log::read(&store).unwrap().start(1, "", "").unwrap();
        let checkpoints = Checkpoints::for_reading(store, Beginning { generation, ..Beginning::default() });
        Local { mode: Mode::Durable(Arc::new(Checkpoints { offload, ..checkpoints })), ..self }
    }
}
