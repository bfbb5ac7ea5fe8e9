//! Batches between workers: within a process they are passed as they are, to another process as bytes that are encoded once.
//!
//! Timely counts the rows of every message, at the sender before it is split and at each receiver. An epoch is complete when the counts
//! cancel, so the parts of a message must add up to it: a router neither repeats rows nor forgets those that it drops. The count is sent
//! along with the bytes, and nothing has to be decoded for it.

pub(crate) mod routes;

use crate::context::partition_traffic::PartitionTraffic;
use crate::metrics::StepCounters;
use crate::process::control::RunControl;
use arrow::array::AsArray;
use arrow::buffer::Buffer;
use arrow::datatypes::{SchemaRef, UInt32Type};
use bytes::Bytes;
use highwater_connector::Sink;
use highwater_core::batch::keys::{KEY_GROUPS, hash_keys, hash_rows, select_by_key, select_by_values};
use highwater_core::batch::selected::Selected;
use highwater_core::batch::{Batch, wire, with_schema};
use highwater_core::error::{Error, Result};
use highwater_operator::ordered::top::local::LocalTop;
use highwater_plan::{Route, StepId};
use std::io::Write;
use std::sync::Arc;
use timely::Accountable;
use timely::communication::Push;
use timely::dataflow::channels::pushers::exchange::Distributor;
use timely::dataflow::channels::{ContainerBytes, Message};
use timely::progress::Stamp;

/// A message on an edge of the dataflow.
#[derive(Clone, Default)]
pub enum Packet {
    /// The packet's rows have been taken.
    #[default]
    Empty,
    /// Rows from this process.
    Rows(Batch),
    /// This worker's share of a batch from this process.
    Selected(Selected),
    /// Rows for another process: their count, which includes rows that were filtered out, and the parts of their wire form.
    Outgoing(usize, Vec<Buffer>),
    /// Rows from another process: `i64` row count, then the wire form of the batch, padded to 8.
    Wire(Bytes),
}

impl Packet {
    /// Takes the rows out. `schema` has the columns of the edge.
    pub fn take(&mut self, schema: &SchemaRef) -> Result<Batch> {
        self.take_selected(schema)?.into_batch()
    }

    /// As [`Packet::take`], without copying a share out of its batch.
    pub fn take_selected(&mut self, schema: &SchemaRef) -> Result<Selected> {
        Ok(Selected::all(match std::mem::take(self) {
            Packet::Selected(rows) => return Ok(rows),
            Packet::Rows(rows) => with_schema(rows, schema)?,
            Packet::Wire(bytes) => wire::decode(Buffer::from(bytes.slice(bytes.len().min(8)..)), Arc::clone(schema))?,
            Packet::Outgoing(..) => return Err(Error::internal("rows for another process have arrived in this one")),
            Packet::Empty => Batch::new_empty(Arc::clone(schema)),
        }))
    }

    /// The bytes that follow the row count. The distributor encodes all rows that leave the process, so other packets have none.
    fn parts(&self) -> &[Buffer] {
        if let Packet::Outgoing(_, parts) = self { parts } else { &[] }
    }
}

impl Accountable for Packet {
    fn record_count(&self) -> i64 {
        match self {
            Packet::Empty => 0,
            Packet::Rows(rows) => rows.num_rows() as i64,
            Packet::Selected(rows) => rows.num_rows() as i64,
            Packet::Outgoing(rows, _) => *rows as i64,
            Packet::Wire(bytes) => {
                bytes.get(..8).map_or(0, |count| i64::from_le_bytes(count.try_into().expect("eight bytes were taken")))
            }
        }
    }
}

/// Timely's bytes, kept alive by the arrays that point into them.
struct Held(timely::bytes::arc::Bytes);

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl ContainerBytes for Packet {
    fn from_bytes(bytes: timely::bytes::arc::Bytes) -> Self {
        Packet::Wire(Bytes::from_owner(Held(bytes)))
    }

    fn length_in_bytes(&self) -> usize {
        8 + self.parts().iter().map(Buffer::len).sum::<usize>()
    }

    fn into_bytes<W: Write>(&self, writer: &mut W) {
        for bytes in
            [&self.record_count().to_le_bytes()[..]].into_iter().chain(self.parts().iter().map(Buffer::as_slice))
        {
            writer.write_all(bytes).expect("timely writes into memory that it has measured with length_in_bytes");
        }
    }
}

/// Distributes the rows of an edge to the workers, as its route says.
pub struct Router {
    route: Route,
    schema: SchemaRef,
    /// The worker that sends.
    worker: usize,
    /// The workers of this process.
    local: std::ops::Range<usize>,
    /// `None` until rows leave the process.
    encoder: Option<wire::VectoredEncoder>,
    local_top: Option<LocalTop>,
    /// True if the single worker that gets a batch is the one in its last column.
    by_last_column: bool,
    /// The sink by whose partitions rows are routed that could stay on their worker.
    partitioned_sink: Option<Arc<dyn Sink>>,
    /// Chooses the writers of that sink, which has this step, if it lets several write a partition.
    traffic: Option<(Arc<PartitionTraffic>, StepId)>,
    /// The worker of each key group, if that is not its usual owner.
    owners: Option<Vec<u16>>,
    control: Arc<RunControl>,
    counters: Arc<StepCounters>,
    step: String,
}

impl Router {
    /// For an edge into step `step`, on `worker`. `local` are the workers of this process.
    pub fn new(
        route: Route,
        schema: SchemaRef,
        worker: usize,
        local: std::ops::Range<usize>,
        control: Arc<RunControl>,
        counters: Arc<StepCounters>,
        step: String,
    ) -> Self {
        Router {
            route,
            schema,
            worker,
            local,
            encoder: None,
            local_top: None,
            by_last_column: false,
            partitioned_sink: None,
            traffic: None,
            owners: None,
            control,
            counters,
            step,
        }
    }

    /// Filters the rows that leave the process by `local_top`.
    pub fn with_local_top(self, local_top: Option<LocalTop>) -> Self {
        Router { local_top, ..self }
    }

    /// Lets a route to a single worker send each batch, which is not empty, to the worker that its last column names.
    pub fn by_last_column(self) -> Self {
        Router { by_last_column: true, ..self }
    }

    /// Routes rows by the partitions or the equivalent keys of `sink`, unless they all go to one worker.
    pub fn by_partitions_of(self, sink: Option<Arc<dyn Sink>>) -> Self {
        Router { partitioned_sink: sink, ..self }
    }

    /// Counts the rows for a sink's partitions in `traffic`, as those of `step`, so that busy partitions get more writers.
    pub(crate) fn with_traffic(self, traffic: Arc<PartitionTraffic>, step: StepId) -> Self {
        Router { traffic: Some((traffic, step)), ..self }
    }

    /// Lets a route by key send the rows of each key group to its worker in `owners`.
    pub(crate) fn with_owners(self, owners: Vec<u16>) -> Self {
        Router { owners: Some(owners), ..self }
    }

    /// Routes `rows` by the partitions or the equivalent keys of the sink. Without either, they stay on this worker.
    fn select_by_partition(&self, rows: Batch, workers: usize) -> Result<Vec<(usize, Selected)>> {
        let partitioner = self.partitioned_sink.as_ref().and_then(|sink| sink.equivalent_keys().or(sink.partitioner()));
        let keys = partitioner.map(|partitioner| partitioner.partition_keys(&rows)).unwrap_or_default();
        if keys.is_empty() {
            return Ok(vec![(self.worker, Selected::all(rows))]);
        }
        let spreads = partitioner.is_some_and(|partitioner| partitioner.spreads_busy_partitions());
        let Some((traffic, step)) = self.traffic.as_ref().filter(|_| spreads) else {
            return select_by_values(&rows, &keys, workers);
        };
        let mut hashes = Vec::new();
        hash_keys(&keys, rows.num_rows(), &mut hashes)?;
        Ok(select_by_group(&rows, &hashes, &traffic.choose_writers(*step, &rows, &hashes), workers))
    }

    fn shares(&mut self, packet: &mut Packet, workers: usize) -> Result<Vec<(usize, Packet)>> {
        let rows = packet.take(&self.schema)?;
        let shares = match &self.route {
            Route::Key(columns) if self.partitioned_sink.is_none() => match &self.owners {
                Some(owners) => select_by_group(&rows, &hash_rows(&rows, columns)?, owners, workers),
                None => select_by_key(&rows, columns, workers)?,
            },
            Route::Single if self.by_last_column => {
                let worker = rows.column(rows.num_columns() - 1).as_primitive::<UInt32Type>().value(0);
                vec![(worker as usize, Selected::all(rows))]
            }
            Route::Single => vec![(0, Selected::all(rows))],
            Route::Key(_) | Route::Forward => self.select_by_partition(rows, workers)?,
        };
        shares.into_iter().map(|(worker, rows)| Ok((worker, self.packet_for(worker, rows)?))).collect()
    }

    fn packet_for(&mut self, worker: usize, mut rows: Selected) -> Result<Packet> {
        if self.local.contains(&worker) {
            return Ok(Packet::Selected(rows));
        }
        let count = rows.num_rows();
        if let Some(local_top) = &mut self.local_top {
            rows = local_top.filter(rows)?;
        }
        let encoder = match &mut self.encoder {
            Some(encoder) => encoder,
            none => none.insert(wire::VectoredEncoder::new(&self.schema)?),
        };
        let packet = Packet::Outgoing(count, encoder.encode(&rows.into_batch()?)?);
        self.counters.count_exchanged(packet.length_in_bytes());
        Ok(packet)
    }
}

/// Splits `rows` by the `owners` of the key groups of their `hashes`. No share is empty.
fn select_by_group(rows: &Batch, hashes: &[u64], owners: &[u16], workers: usize) -> Vec<(usize, Selected)> {
    let mut shares = vec![Vec::new(); workers];
    for (row, hash) in (0..).zip(hashes) {
        shares[usize::from(owners[*hash as usize % KEY_GROUPS])].push(row);
    }
    let shares = shares.into_iter().enumerate().filter(|(_, share)| !share.is_empty());
    shares.map(|(worker, share)| (worker, Selected::new(rows.clone(), share))).collect()
}

impl Distributor<Packet> for Router {
    fn partition<T: Clone, P: Push<Message<T, Packet>>>(
        &mut self,
        packet: &mut Packet,
        stamp: &Stamp<T>,
        pushers: &mut [P],
    ) {
        let count = packet.record_count();
        match self.shares(packet, pushers.len()) {
            Ok(shares) => {
                debug_assert_eq!(shares.iter().map(|(_, share)| share.record_count()).sum::<i64>(), count);
                for (worker, mut share) in shares {
                    Message::push_at(&mut share, stamp.clone(), &mut pushers[worker]);
                }
            }
            Err(error) => self.control.fail(error.within(format!("edge into step \"{}\"", self.step))),
        }
    }

    fn flush<T: Clone, P: Push<Message<T, Packet>>>(&mut self, _: &Stamp<T>, _: &mut [P]) {}
}
