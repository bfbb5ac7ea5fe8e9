//! Joins small batches before they are split by key. Otherwise each batch would become a message of a few rows to each of many workers.
//!
//! Rows are held only as long as every turn of the worker brings more, so that a trickle does not wait.

use crate::epochs::output_port::OutputPort;
use crate::exchange::Packet;
use crate::steps::async_lookup::pacing::lookups_of;
use crate::steps::{Rows, Site, epoch_of};
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use highwater_core::batch::{Batch, bytes_of, from_arrow};
use highwater_core::time::Epoch;
use highwater_plan::Route;
use std::sync::Arc;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::progress::operate::FrontierInterest;

/// The number of rows that a message to one worker should have.
const MESSAGE_ROWS: usize = 1024;

/// Limit for the size of joined batches.
const BYTES_MAX: usize = 16 << 20;

/// Batches of one epoch.
struct Held {
    capability: Capability<Epoch>,
    batches: Vec<Batch>,
    rows: usize,
    bytes: usize,
}

/// `input`, which has the columns of `schema` and is about to take `route` to the step at `site`, in batches that are worth splitting.
pub fn coalesce<'scope>(input: Rows<'scope>, route: &Route, schema: &SchemaRef, site: &Site) -> Rows<'scope> {
    let scope = input.scope();
    // a lookup's backpressure would not see the rows that are buffered here
    if scope.peers() <= 2 || !matches!(route, Route::Key(_)) || !lookups_of(&site.local.plan, site.id).is_empty() {
        return input;
    }
    let rows_min = scope.peers() * MESSAGE_ROWS;
    let mut builder = OperatorBuilder::new(format!("coalesce for {}", site.name()), scope);
    let mut packets = builder.new_input(input, Pipeline);
    builder.set_notify_for(0, FrontierInterest::Never);
    let (mut output, stream) = OutputPort::new(&mut builder);
    let activator = scope.activator_for(builder.operator_info().address);
    let schema = Arc::clone(schema);
    let site = site.clone();
    builder.build(move |_| {
        let mut held: Option<Held> = None;
        move |_| {
            let _busy = site.busy();
            let mut send = |held: Option<Held>| {
                let Some(Held { capability, batches, .. }) = held else { return };
                if let Some(rows) = site.attempt(|| concat_batches(&schema, &batches).map_err(from_arrow)) {
                    output.send(&capability, [Packet::Rows(rows)]);
                }
            };
            let mut is_quiet = true;
            packets.for_each(|message, packet| {
                is_quiet = false;
                let Some(batch) = site.attempt(|| packet.take(&schema)) else { return };
                let epoch = epoch_of(&message);
                let bytes = bytes_of([&batch]);
                send(held.take_if(|held| *held.capability.time() != epoch || held.bytes + bytes > BYTES_MAX));
                let new = || Held { capability: message.delayed(&epoch, 0), batches: Vec::new(), rows: 0, bytes: 0 };
                let open = held.get_or_insert_with(new);
                open.rows += batch.num_rows();
                open.bytes += bytes;
                open.batches.push(batch);
                send(held.take_if(|held| held.rows >= rows_min));
            });
            send(held.take_if(|_| is_quiet));
            if held.is_some() {
                activator.activate();
            }
        }
    });
    stream
}
