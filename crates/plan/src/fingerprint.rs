//! The fingerprint of a plan: equal in every process that planned the same text.

use crate::canonical::{Encoder, Mode, Scope, node, optional, types};
use crate::canonical_actions::zone;
use crate::{Action, ChangeMode, Emit, Expiry, Interval, Plan, Route, Settings, Step, Tick, Trace, WhenAllIdle};
use highwater_connector::{Changes, Gives};
use std::time::Duration;

/// The beginning of a stored fingerprint, which is its version. Raise it with any change of the encoding below.
const VERSION: &str = "2:";

/// False if the `stored` fingerprint was computed in another way than ours, so that a difference says nothing about the plans.
pub fn is_comparable_fingerprint(stored: &str) -> bool {
    stored.starts_with(VERSION)
}

impl Plan {
    /// Hash of all that decides what the pipeline does and what its state looks like, as 32 bytes.
    ///
    /// Options of connectors are left out: they may hold secrets, and processes may reach a service by different addresses.
    pub fn fingerprint(&self) -> [u8; 32] {
        let (traces, descriptors) = (self.traces(), self.state_descriptors());
        let mut hasher = blake3::Hasher::new();
        hasher.update(encode_settings(&self.settings).as_bytes());
        for (id, (step, trace)) in self.steps.iter().zip(&traces).enumerate() {
            let state = descriptors.get(&id).map(|state| node(&state.kind, [&state.parameters.lineage]));
            let operands = [encode_step(step), encode_action(step, trace), optional(state)];
            hasher.update(node(&trace.rows(), trace.columns.iter().chain(&operands)).as_bytes());
        }
        *hasher.finalize().as_bytes()
    }

    /// The fingerprint as logs and manifests have it: its version, and then hex digits.
    pub fn stored_fingerprint(&self) -> String {
        format!("{VERSION}{}", blake3::Hash::from_bytes(self.fingerprint()).to_hex())
    }
}

/// Limits of memory may differ between processes, and the other missing settings show in the steps.
fn encode_settings(settings: &Settings) -> String {
    let tick = match settings.tick {
        Tick::Every(every) => duration(Some(every)),
        Tick::Rows(rows) => format!("{rows} rows"),
    };
    let checkpoints = settings.checkpoint_interval.map(|interval| match interval {
        Interval::Every(every) => duration(Some(every)),
        Interval::Epochs(epochs) => format!("{epochs} epochs"),
    });
    let limits = numbers(&[settings.inflight_bytes, settings.inflight_epochs, settings.checkpoint_retain]);
    let errors = (settings.expression_errors as u8).to_string();
    let store = optional(settings.checkpoint_store.as_ref());
    node(&settings.name, [tick, store, optional(checkpoints), limits, duration(settings.state_ttl), errors])
}

/// Encodes the edges, the types and the timing of `step`. Names are left out, because they may contain printed expressions.
fn encode_step(step: &Step) -> String {
    let inputs = step
        .inputs
        .iter()
        .map(|input| format!("{} {} {}", input.from, input.route == Route::Forward, numbers(input.route.key())));
    let columns = step.schema.fields().iter();
    let columns = columns.map(|field| format!("{} {}", types::exact(field.data_type()), field.is_nullable()));
    let emit = match step.emit {
        Emit::Append => "append",
        Emit::Final => "final",
        Emit::Updating => "updating",
    };
    let expiry = step.expiry.map(|expiry| match expiry {
        Expiry::Rows(keep) => keep.to_string(),
        Expiry::Forget(ttls) => node("forget", ttls.map(optional)),
    });
    let timing = [step.lateness.to_string(), optional(expiry), zone(step)];
    node(emit, [node("inputs", inputs), node("columns", columns), node("timing", timing)])
}

/// Encodes the parameters that neither the `trace` of `step` nor the descriptor of its state has.
fn encode_action(step: &Step, trace: &Trace) -> String {
    let output = Scope { columns: &trace.columns, schema: &step.schema };
    let names = || node("names", step.schema.fields().iter().map(|field| field.name()));
    match &step.action {
        Action::Source(source) => {
            let time = source.time.as_ref().map(|time| {
                node(&output.column(time.column), [Encoder::new(Mode::Exact).expr(&time.watermark, output)])
            });
            let flags = [
                source.source.bounded(),
                source.source.gives() == Gives::Rows,
                source.source.gives() == Gives::Changes,
                source.in_sequence,
                source.when_all_idle == WhenAllIdle::Hold,
                source.when_all_idle == WhenAllIdle::Highest,
            ];
            let timing = [optional(time), duration(source.idle_timeout), duration(Some(source.max_future))];
            node(&source.connector, [numbers(&flags), numbers(&source.key), node("timing", timing)])
        }
        Action::Sink(sink) => {
            let changes = [Changes::AppendOnly, Changes::Upsert, Changes::Keyed, Changes::Paired];
            let changes = optional(changes.iter().position(|changes| *changes == sink.sink.changes()));
            let single = sink.sink.single().to_string();
            node(&sink.connector, [sink.table.clone(), names(), numbers(&sink.key), changes, single])
        }
        Action::View(name) => node("view", [name.clone(), names()]),
        Action::Lookup(lookup) => node("lookup", [&lookup.connector]),
        Action::Sort(order) => output.order(order),
        Action::NetChanges(spec) => node("net", [numbers(&spec.key), (spec.mode == ChangeMode::Newest).to_string()]),
        Action::DropClosed(spec) => node("closed", [numbers(&spec.bounds), spec.closes_after.to_string()]),
        Action::CollectionInput(spec) => numbers(&spec.extra_sources),
        Action::LateRows { sources, .. } => numbers(sources),
        Action::Upsert { every, .. } => every.to_string(),
        _ => String::new(),
    }
}

fn numbers(values: &[impl ToString]) -> String {
    node("list", values.iter().map(ToString::to_string))
}

fn duration(duration: Option<Duration>) -> String {
    optional(duration.map(|duration| duration.as_nanos()))
}
