//! Followers in the state of the cluster, and whether an open attempt continues, hands over or stops (ADR 70).
//!
//! A follower needs no record to be dismissed. It is wanted as long as its desired state, its primary and its servers are the
//! current ones. None of them comes back, so the processes of a follower are never started twice.

use super::{Attempt, Pipeline, SpecRecord, State};
use crate::cluster::record::{FollowerPhase, HandoverStep, Spec};
use highwater_core::time::Micros;
use highwater_start::inheritance::Successor;

/// Followers that are remembered for each pipeline.
const FOLLOWERS_MAX: usize = 8;

/// Processes that keep up with the open attempt, so that the next attempt can adopt them.
#[derive(Debug, Clone, PartialEq)]
pub struct Follower {
    /// The attempt that it would become. The record and the end are the follower's own.
    pub attempt: Attempt,
    /// True if the open attempt was not meant to stop for it.
    pub is_standby: bool,
    /// The furthest phase that it has reached.
    pub phase: FollowerPhase,
    phase_record: u64,
}

impl Follower {
    /// The number by which its primary admits it.
    #[expect(clippy::misnamed_getters, reason = "several followers can be placed for one attempt")]
    pub fn number(&self) -> u64 {
        self.attempt.record
    }
}

/// What the log asks of an open attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// It is the desired one.
    Continue,
    /// It runs until a follower is ready to replace it.
    HandOver,
    /// It stops now.
    Stop,
}

impl Pipeline {
    pub(super) fn apply_handover(&mut self, record: u64, at: Micros, step: &HandoverStep) {
        match step.clone() {
            HandoverStep::Follow { attempt, spec, deployment, node, members, first, standby } => {
                let attempt = Attempt {
                    number: attempt,
                    record,
                    at,
                    spec,
                    version: deployment.version,
                    node: Some(node),
                    members,
                    first,
                    deployment: Some(deployment),
                    follower: Some(record),
                    ..Attempt::default()
                };
                let phase = FollowerPhase::Starting;
                self.followers.push_back(Follower { attempt, is_standby: standby, phase, phase_record: record });
                if self.followers.len() > FOLLOWERS_MAX {
                    self.followers.pop_front();
                }
            }
            HandoverStep::Reached { follower, phase } => {
                if let Some(known) = self.followers.iter_mut().find(|known| known.number() == follower) {
                    known.phase = phase;
                    known.phase_record = record;
                }
            }
            HandoverStep::Ended { follower, end } => {
                if let Some(known) = self.followers.iter_mut().find(|known| known.number() == follower) {
                    known.attempt.end = Some((record, at, *end));
                }
            }
            HandoverStep::Restart { attempt, reason } => {
                if let Some(known) = self.attempts.iter_mut().find(|known| known.number == attempt) {
                    known.restart = Some((record, reason));
                }
            }
        }
    }

    /// The records of the followers, and those that have changed an attempt after its placement.
    pub(super) fn handover_records(&self) -> Vec<u64> {
        let mut records = Vec::new();
        for Follower { attempt, phase_record, .. } in &self.followers {
            records.extend([attempt.record, *phase_record]);
            records.extend(attempt.end.as_ref().map(|(record, ..)| *record));
        }
        for attempt in &self.attempts {
            records.extend(attempt.restart.as_ref().map(|(record, _)| *record));
            records.extend((attempt.spec > attempt.record).then_some(attempt.spec));
        }
        records
    }

    /// True if `attempt` carries out the present desired state.
    pub fn is_current(&self, attempt: &Attempt) -> bool {
        self.spec.as_ref().is_some_and(|recorded| recorded.record == attempt.spec)
    }

    /// The followers of the newest attempt under the present desired state, the newest first.
    pub fn recent_followers(&self) -> impl Iterator<Item = &Follower> {
        let next = self.last().map(|last| last.number + 1);
        let newest = self.followers.iter().rev();
        newest.take_while(move |follower| Some(follower.attempt.number) == next && self.is_current(&follower.attempt))
    }

    /// The run that will follow the newest attempt from its last checkpoint, if there is one.
    pub fn successor(&self) -> Option<Successor> {
        let spec = &self.spec.as_ref().filter(|_| self.is_wanted())?.spec;
        let last = self.last()?;
        let pending = spec.first_start.as_ref().filter(|options| last.first_start.as_ref() != Some(&options.key));
        let (running, desired) = (self.definition(last.version)?, self.definition(spec.version)?);
        let begins_elsewhere =
            pending.is_some_and(|options| options.from_savepoint.is_some() || options.reprocess.is_some());
        if begins_elsewhere || (&running.store, &running.stored_as) != (&desired.store, &desired.stored_as) {
            return None;
        }
        Some(if last.version == spec.version { Successor::Same } else { Successor::WithSinks(desired.sinks.clone()) })
    }

    /// The follower that has not ended or been given up. Its servers may be gone.
    fn open_follower(&self) -> Option<&Follower> {
        let newest = self.recent_followers().next()?;
        (newest.attempt.end.is_none() && self.last()?.restart.is_none() && self.is_due()).then_some(newest)
    }

    /// The earlier desired state to run again, if its attempt was interrupted while a new version was far from ready. Otherwise all
    /// output would wait for the backfill.
    pub fn interrupted_spec(&self) -> Option<SpecRecord> {
        let follower = self.open_follower()?;
        let last = self.last().filter(|last| last.version != follower.attempt.version)?;
        // A backoff means repeated failures, for which the new version may be the fix.
        last.end.as_ref().filter(|(_, _, end)| end.restart && end.pause_ms == 0)?;
        let spec = Spec::running(last.deployment?);
        matches!(follower.phase, FollowerPhase::Restoring | FollowerPhase::Backfilling).then_some(SpecRecord {
            record: last.spec,
            at: last.at,
            spec,
        })
    }
}

impl State {
    /// The follower of `pipeline` whose processes should run.
    pub fn follower<'a>(&self, pipeline: &'a Pipeline) -> Option<&'a Follower> {
        pipeline.open_follower().filter(|follower| !self.is_evicted(&follower.attempt))
    }

    /// The course of the open attempt of `pipeline`; none if there is none.
    pub fn course(&self, pipeline: &Pipeline) -> Option<Course> {
        let open = pipeline.open()?;
        let spec = &pipeline.spec.as_ref()?.spec;
        let is_current = pipeline.is_current(open);
        if pipeline.is_wanted() && is_current && !self.is_evicted(open) {
            return Some(Course::Continue);
        }
        // The stop may have begun, so it stands even if the successor has died since.
        let successor = pipeline.followers.back().filter(|last| !last.is_standby && last.attempt.number > open.number);
        let stops = !pipeline.is_wanted()
            || open.restart.is_some()
            || (!is_current && spec.restart.is_some())
            || successor.or(self.follower(pipeline)).is_some_and(|follower| follower.phase == FollowerPhase::Ready)
            || self.follower_obstacle(pipeline).is_some();
        Some(if stops { Course::Stop } else { Course::HandOver })
    }

    /// The reason why `pipeline` can have no follower, as far as every node can tell without the leader.
    pub fn follower_obstacle(&self, pipeline: &Pipeline) -> Option<String> {
        if self.nodes.values().all(|node| node.drained.is_some()) {
            return Some("all nodes are drained".to_owned());
        }
        let running = pipeline.definition(pipeline.last()?.version)?;
        let desired = pipeline.definition(pipeline.spec.as_ref()?.spec.version)?;
        if running.embedded_broker || desired.embedded_broker {
            return Some("the pipeline uses the broker 'embedded'".to_owned());
        }
        // The follower would put other results into its state than the primary writes for the same rows.
        if desired.keeps_python_results && running.project != desired.project {
            return Some("its Python project changes, and its state has results of Python functions".to_owned());
        }
        (running.store != desired.store).then(|| "the checkpoint store changes".to_owned())
    }

    /// The open attempt of `pipeline`, if it can go on under `spec`.
    pub fn attempt_to_keep<'a>(&self, pipeline: &'a Pipeline, spec: &Spec) -> Option<&'a Attempt> {
        let open = pipeline.open().filter(|open| open.deployment == Some(spec.deployment()))?;
        (self.course(pipeline)? != Course::Stop).then_some(open)
    }
}
