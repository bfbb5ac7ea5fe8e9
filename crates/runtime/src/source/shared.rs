//! What the sources of one worker share with each other, and with the metronome on worker 0.

use std::cell::{Cell, OnceCell, RefCell};
use timely::scheduling::Activator;

/// A source's request to the metronome to end the epoch early.
#[derive(Default)]
pub struct EarlyTick {
    requested: Cell<bool>,
    metronome: OnceCell<Activator>,
}

impl EarlyTick {
    /// Sets the operator that a request wakes.
    pub fn wakes(&self, metronome: Activator) {
        // a worker has one metronome
        let _ = self.metronome.set(metronome);
    }

    /// Requests that the epoch ends.
    pub fn request(&self) {
        if !self.requested.replace(true) {
            self.wake();
        }
    }

    /// Lets the metronome check whether the epoch should end.
    pub fn wake(&self) {
        self.metronome.get().into_iter().for_each(Activator::activate);
    }

    /// True if there was a request since the last call.
    pub fn take(&self) -> bool {
        self.requested.replace(false)
    }
}
