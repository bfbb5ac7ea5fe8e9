//! The kinds of run. A step asks for what it needs, such as where its state comes from, and not for the kind.

use super::checkpoints::Checkpoints;
use super::replay::Replay;
use highwater_checkpoint::manifest::Manifest;
use highwater_core::time::Epoch;
use highwater_start::beginning::Beginning;
use highwater_start::inheritance::Inheritance;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

/// What a dataflow starts from, and what becomes of its results.
#[derive(Clone)]
pub enum Mode {
    /// It begins without state, and takes no checkpoints.
    Transient,
    /// It restores a checkpoint if there is one, and commits new ones.
    Durable(Arc<Checkpoints>),
    /// It replays the epochs of the running generation and writes nothing, until it takes over and is durable.
    Follower(Arc<Checkpoints>, Rc<Takeover>),
    /// It replays recorded epochs for a caller. It takes no checkpoints and opens no sink.
    Replay(Arc<Checkpoints>, Arc<Replay>),
    /// It is the part of a backfill that emits the rows in the state of a former query.
    Former(Arc<Checkpoints>),
}

/// What a follower's worker learns when it takes over.
#[derive(Default)]
pub struct Takeover {
    /// The first epoch after the takeover. Every worker knows it before any row of that epoch is read.
    pub live_from: Cell<Option<Epoch>>,
    /// The primary's last checkpoint, if sinks are corrected from its keys.
    pub former: OnceCell<Manifest>,
    /// The records that the primary has left.
    pub inheritance: OnceCell<Rc<Inheritance>>,
}

impl Mode {
    /// The checkpoints that state is restored from.
    pub fn restores_from(&self) -> Option<&Arc<Checkpoints>> {
        match self {
            Mode::Transient => None,
            Mode::Durable(own) | Mode::Follower(own, _) | Mode::Replay(own, _) | Mode::Former(own) => Some(own),
        }
    }

    /// The checkpoints that the run adds to.
    pub fn checkpoints_to(&self) -> Option<&Arc<Checkpoints>> {
        match self {
            Mode::Durable(own) | Mode::Follower(own, _) => Some(own),
            Mode::Transient | Mode::Replay(..) | Mode::Former(_) => None,
        }
    }

    /// The recorded epochs that take the place of the metronome, and the caller who takes the place of the sinks.
    pub fn recorded(&self) -> Option<&Arc<Replay>> {
        if let Mode::Replay(_, replay) = self { Some(replay) } else { None }
    }

    /// The state and the positions that the run begins with. They are empty if nothing is restored.
    pub fn beginning(&self) -> &Beginning {
        static EMPTY: LazyLock<Beginning> = LazyLock::new(Beginning::default);
        self.restores_from().map_or(&EMPTY, |checkpoints| &checkpoints.beginning)
    }

    /// True if `epoch` is one of a primary's, so that nothing may be written or acknowledged for it.
    pub fn is_before_takeover(&self, epoch: Epoch) -> bool {
        matches!(self, Mode::Follower(_, takeover) if takeover.live_from.get().is_none_or(|live| epoch < live))
    }

    /// What the publishers of a run with so many `workers` begin with. `None` in a follower, until it takes over.
    pub fn inheritance(&self, workers: usize) -> Option<Rc<Inheritance>> {
        if let Mode::Follower(_, takeover) = self {
            return takeover.inheritance.get().cloned();
        }
        let Beginning { manifest, first, .. } = self.beginning();
        Some(Rc::new(Inheritance::new(manifest.as_ref(), *first, workers)))
    }

    /// The time at which a follower corrects sinks. It has no other rows.
    pub fn correction_time(&self) -> Option<Epoch> {
        let Mode::Follower(_, takeover) = self else { return None };
        takeover.live_from.get().map(|live| live - 1)
    }

    /// The checkpoint that has the keys which sinks are corrected from.
    pub fn former_checkpoint(&self) -> Option<&Manifest> {
        let of_primary = if let Mode::Follower(_, takeover) = self { takeover.former.get() } else { None };
        of_primary.or(self.beginning().backfill.former.as_ref())
    }
}
