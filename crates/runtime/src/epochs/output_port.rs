//! An output of a timely operator, with the capability that keeps its unfinished epochs open.
//!
//! Epochs are totally ordered, so a capability for the earliest one serves for all later ones. In each turn an operator
//! [holds](OutputPort::hold) the epochs of its messages, sends its results, and [releases](OutputPort::release_before) the epochs that it
//! has finished. The state machine behind it needs no capabilities: it names the epoch of each result, and its earliest unfinished epoch.

use super::epoch_of;
use highwater_core::time::Epoch;
use timely::Container;
use timely::container::NoopBuilder;
use timely::dataflow::Stream;
use timely::dataflow::operators::generic::OutputBuilder;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::{Capability, CapabilityTrait, InputCapability};

/// An output for messages of type `C`.
pub struct OutputPort<C: Container> {
    output: OutputBuilder<Epoch, NoopBuilder<C>>,
    port: usize,
    /// The capability for the earliest epoch that is held.
    pub held: Option<Capability<Epoch>>,
}

impl<C: Container> OutputPort<C> {
    /// Adds an output to the operator of `builder`, and returns it with its stream.
    pub fn new<'scope>(builder: &mut OperatorBuilder<'scope, Epoch>) -> (Self, Stream<'scope, Epoch, C>) {
        let port = builder.shape().outputs();
        let (output, stream) = builder.new_output();
        (OutputPort { output: OutputBuilder::from(output), port, held: None }, stream)
    }

    /// Keeps the epoch of `message` and all later ones open. Returns that epoch.
    pub fn hold(&mut self, message: &InputCapability<Epoch>) -> Epoch {
        let epoch = epoch_of(message);
        if self.held.as_ref().is_none_or(|held| epoch < *held.time()) {
            self.held = Some(message.delayed(&epoch, self.port));
        }
        epoch
    }

    /// Lets the epochs before `unfinished` end, or all epochs if there is none.
    pub fn release_before(&mut self, unfinished: Option<Epoch>) {
        if self.held.as_deref() != unfinished.as_ref() {
            self.held = unfinished.map(|epoch| self.at(epoch));
        }
    }

    /// A capability for `epoch`, which must be held.
    pub fn at(&self, epoch: Epoch) -> Capability<Epoch> {
        self.held.as_ref().expect("an unfinished epoch has been held since its first message").delayed(&epoch)
    }

    /// Sends each of `messages` at the time of `capability`.
    pub fn send(&mut self, capability: &impl CapabilityTrait<Epoch>, messages: impl IntoIterator<Item = C>) {
        let mut output = self.output.activate();
        let mut session = output.session_with_builder(capability);
        messages.into_iter().for_each(|mut message| session.give_container(&mut message));
    }
}
