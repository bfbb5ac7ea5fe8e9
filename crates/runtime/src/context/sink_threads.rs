//! The background threads of a worker's sinks. Their number does not grow with that of the tables.

use highwater_connector::threads::{SharedThread, ThreadPool};
use highwater_core::error::poison::lock;
use highwater_plan::SinkStep;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The number of threads for one kind of work and one external system. Up to this number, each sink has its own.
const POOL_SIZE: usize = 8;

/// Pools by kind of work, connector and address, so that a system that hangs delays only its own sinks.
#[derive(Default)]
pub struct SinkThreads(Mutex<BTreeMap<[String; 3], ThreadPool>>);

impl SinkThreads {
    /// The thread on which `sink` does the work called `name`.
    pub fn assign(&self, name: &str, sink: &SinkStep) -> Arc<SharedThread> {
        let key = [name.to_owned(), sink.connector.clone(), sink.target.address.clone()];
        lock(&self.0).entry(key).or_insert_with(|| ThreadPool::new(name, POOL_SIZE)).assign()
    }
}
