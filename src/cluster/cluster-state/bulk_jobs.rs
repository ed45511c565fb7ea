//! The records of bulk jobs (decision 0093).

use std::collections::BTreeMap;
use std::net::IpAddr;

use drive::FormatLevel;
use serde::{Deserialize, Serialize};
use stored_types::bulk::{BulkProgress, BulkRequest, BulkState};
use types::{NodeId, Slot};

use crate::command_error::CommandError;
use crate::credential::Credential;
use crate::shared::Shared;
use crate::state::State;

const USER_RUNNING_JOBS_MAX: usize = 8;
/// With this many running jobs, only a user who has none can start one.
const BUSY_RUNNING_JOBS: usize = 64;
/// With this many, only administrators can.
const TENANT_RUNNING_JOBS_MAX: usize = 128;
const RUNNING_JOBS_MAX: usize = 160;
/// The records that are kept, including those of running jobs. Each has at most about 150 KiB.
const RECORDS_MAX: usize = 256;
const USER_RECORDS_MAX: usize = 20;

/// The bulk jobs by ID.
pub type BulkJobs = BTreeMap<u64, Shared<BulkJob>>;

/// The credential and origin of the requests of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCaller {
    /// The user name, or [`ROOT_PRINCIPAL`](crate::ROOT_PRINCIPAL).
    pub user: String,
    /// Whether the user may use the reserve for administrators.
    pub is_administrator: bool,
    /// Whether the credential has a session policy or service account policy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_policy: bool,
    /// The credential. Its secret key is erased when the job ends.
    pub credential: Credential,
    /// The session token, or empty. It is erased too.
    pub session_token: String,
    /// The client's address.
    pub address: IpAddr,
    /// Whether the client used TLS.
    pub is_secure: bool,
    /// Whether it used TLS 1.3.
    pub is_tls13: bool,
}

impl JobCaller {
    /// Returns whether two callers count against the same limits. A user's credentials with a policy
    /// share a second set, so that a leaked one cannot keep the user from restoring.
    fn shares_limits(&self, other: &Self) -> bool {
        self.user == other.user && self.has_policy == other.has_policy
    }
}

/// A bulk job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkJob {
    /// What it does.
    pub request: BulkRequest,
    /// The [`State::bucket_ids`] when it was started.
    pub bucket_ids: [Option<u64>; 2],
    /// Who started or last resumed it.
    pub caller: JobCaller,
    /// Whether that user was removed. A new user of the same name does not own the job.
    pub is_orphaned: bool,
    /// Its state.
    pub state: BulkState,
    /// Its last checkpoint.
    pub progress: BulkProgress,
    /// How often it was resumed.
    pub attempt: u32,
    /// The [`State::generation`] in which it was started or last resumed.
    pub generation: u16,
    /// When it was started, in Unix milliseconds.
    pub started_ms: u64,
    /// The time of its last checkpoint or change of state.
    pub updated_ms: u64,
}

/// A change to one bulk job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkChange {
    /// Creates the job.
    Start {
        /// A validated request.
        request: BulkRequest,
        /// Its caller.
        caller: JobCaller,
    },
    /// Continues a job that was stopped or cancelled.
    Resume {
        /// The owner's current credential.
        caller: JobCaller,
        /// Turns on [`BulkRequest::continue_on_error`].
        continue_on_error: bool,
    },
    /// Cancels the job, if it is running.
    Cancel,
    /// Stores a checkpoint. It is ignored unless it is that of the job's node and attempt.
    Report {
        /// The sender.
        node: NodeId,
        /// The attempt that it runs.
        attempt: u32,
        /// The new state, unless the job was cancelled.
        state: BulkState,
        /// The checkpoint.
        progress: BulkProgress,
    },
}

impl BulkChange {
    pub(crate) fn required_level(&self) -> FormatLevel {
        match self {
            Self::Report { progress, .. }
                if progress.total.is_some() || progress.in_flight.is_some() =>
            {
                FormatLevel::V10
            }
            _ => FormatLevel::BASELINE,
        }
    }
}

impl State {
    /// Returns the node that runs a job. Following a slot's lease spreads the jobs over the nodes,
    /// and moves them away from a failed one.
    pub fn bulk_job_node(&self, id: u64) -> Option<NodeId> {
        let slot = id % u64::from(Slot::COUNT);
        self.leases.get(slot as usize).map(|lease| lease.node)
    }

    /// Returns the IDs of the source and destination buckets of a job, where they exist.
    pub fn bucket_ids(&self, request: &BulkRequest) -> [Option<u64>; 2] {
        let destination = request
            .action
            .destination()
            .map(|destination| &destination.bucket);
        [Some(&request.bucket), destination]
            .map(|name| Some(self.buckets.get(name?)?.id().as_u64()))
    }

    pub(crate) fn change_bulk_job(
        &mut self,
        id: u64,
        change: &BulkChange,
        now_ms: u64,
    ) -> Result<(), CommandError> {
        let mut job = match (self.bulk_jobs.get(&id), change) {
            (Some(_), BulkChange::Start { .. }) => return Err(CommandError::Conflict),
            (Some(job), _) => BulkJob::clone(job),
            (None, BulkChange::Start { request, caller }) => BulkJob {
                request: request.clone(),
                bucket_ids: self.bucket_ids(request),
                caller: caller.clone(),
                is_orphaned: false,
                state: BulkState::Running,
                progress: BulkProgress::default(),
                attempt: 0,
                generation: self.generation,
                started_ms: now_ms,
                updated_ms: now_ms,
            },
            (None, _) => return Err(CommandError::NoSuchJob),
        };
        match change {
            BulkChange::Start { caller, .. } => {
                check_capacity(&self.bulk_jobs, caller)?;
                make_room(self.bulk_jobs.make_mut(), caller);
            }
            BulkChange::Resume {
                caller,
                continue_on_error,
            } => {
                if !matches!(job.state, BulkState::Stopped | BulkState::Cancelled) {
                    return Err(CommandError::Conflict);
                }
                check_capacity(&self.bulk_jobs, caller)?;
                job.caller = caller.clone();
                job.request.continue_on_error |= continue_on_error;
                job.state = BulkState::Running;
                job.progress.error = None;
                // Others may have deleted these keys while the job was stopped.
                job.progress.in_flight = None;
                job.attempt = job.attempt.wrapping_add(1);
                job.generation = self.generation;
            }
            BulkChange::Cancel if job.state == BulkState::Running => {
                job.state = BulkState::Cancelled
            }
            BulkChange::Cancel => return Ok(()),
            BulkChange::Report {
                node,
                attempt,
                state,
                progress,
            } => {
                let is_current = *attempt == job.attempt && self.bulk_job_node(id) == Some(*node);
                match job.state {
                    BulkState::Running if is_current => job.state = *state,
                    // It covers the requests that were in flight.
                    BulkState::Cancelled if is_current => {}
                    _ => return Ok(()),
                }
                job.progress.clone_from(progress);
            }
        }
        job.updated_ms = job.updated_ms.max(now_ms);
        if job.state != BulkState::Running {
            job.caller.credential.secret_key.clear();
            job.caller.session_token.clear();
        }
        self.bulk_jobs.make_mut().insert(id, job.into());
        Ok(())
    }

    /// Marks the jobs of users who were removed.
    pub(crate) fn orphan_bulk_jobs(&mut self, is_removed: impl Fn(&str) -> bool) {
        for job in self.bulk_jobs.make_mut().values_mut() {
            if is_removed(&job.caller.user) {
                job.make_mut().is_orphaned = true;
            }
        }
    }
}

fn check_capacity(jobs: &BulkJobs, caller: &JobCaller) -> Result<(), CommandError> {
    let running = || jobs.values().filter(|job| job.state == BulkState::Running);
    let own = running()
        .filter(|job| job.caller.shares_limits(caller))
        .count();
    let total_max = match own {
        _ if caller.is_administrator => RUNNING_JOBS_MAX,
        0 => TENANT_RUNNING_JOBS_MAX,
        _ => BUSY_RUNNING_JOBS,
    };
    if own < USER_RUNNING_JOBS_MAX && running().count() < total_max {
        Ok(())
    } else {
        Err(CommandError::TooManyJobs)
    }
}

/// At a limit, removes the job that ended first: of `caller`, or else of the user who has the most.
fn make_room(jobs: &mut BulkJobs, caller: &JobCaller) {
    let count = |caller: &JobCaller| {
        jobs.values()
            .filter(|job| job.caller.shares_limits(caller))
            .count()
    };
    let is_user_full = count(caller) >= USER_RECORDS_MAX;
    if !is_user_full && jobs.len() < RECORDS_MAX {
        return;
    }
    let evicted = jobs
        .iter()
        .filter(|(_, job)| job.state != BulkState::Running)
        .filter(|(_, job)| !is_user_full || job.caller.shares_limits(caller))
        .min_by_key(|(_, job)| (std::cmp::Reverse(count(&job.caller)), job.updated_ms));
    if let Some(id) = evicted.map(|(id, _)| *id) {
        jobs.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use stored_types::bulk::BulkAction;

    use super::*;
    use crate::Command;

    fn caller(user: &str) -> JobCaller {
        JobCaller {
            user: user.to_owned(),
            is_administrator: user == "admin",
            has_policy: false,
            credential: Credential {
                access_key: user.to_owned(),
                secret_key: "secret".to_owned(),
            },
            session_token: "token".to_owned(),
            address: [10, 0, 0, 1].into(),
            is_secure: true,
            is_tls13: true,
        }
    }

    fn start(state: &mut State, id: u64, user: &str) -> Result<(), CommandError> {
        let request = BulkRequest {
            bucket: "bucket".to_owned(),
            paths: vec![String::new()],
            action: BulkAction::Undelete { since_ms: 0 },
            cutoff_ms: None,
            continue_on_error: false,
            expected_keys: None,
        };
        state.change_bulk_job(
            id,
            &BulkChange::Start {
                request,
                caller: caller(user),
            },
            id,
        )
    }

    #[test]
    fn only_the_current_node_and_attempt_can_end_a_job() {
        let mut state = State::default();
        state
            .apply(
                1,
                &Command::GrantAllSlots {
                    node: NodeId::new(1),
                    incarnation: 1,
                },
            )
            .unwrap();
        start(&mut state, 7, "ann").unwrap();
        let mut apply = |change| {
            state.change_bulk_job(7, &change, 9).unwrap();
            let job = &state.bulk_jobs[&7];
            let has_secret = !job.caller.credential.secret_key.is_empty();
            assert_eq!(has_secret, job.state == BulkState::Running);
            job.state
        };
        let completed = |node, attempt| BulkChange::Report {
            node,
            attempt,
            state: BulkState::Completed,
            progress: BulkProgress::default(),
        };
        assert_eq!(apply(completed(NodeId::new(2), 0)), BulkState::Running);
        assert_eq!(apply(BulkChange::Cancel), BulkState::Cancelled);
        assert_eq!(apply(completed(NodeId::new(1), 0)), BulkState::Cancelled);
        apply(BulkChange::Resume {
            caller: caller("ann"),
            continue_on_error: false,
        });
        assert_eq!(apply(completed(NodeId::new(1), 0)), BulkState::Running);
        assert_eq!(apply(completed(NodeId::new(1), 1)), BulkState::Completed);
        assert_eq!(apply(BulkChange::Cancel), BulkState::Completed);
    }

    #[test]
    fn busy_tenants_leave_capacity_for_others_and_for_administrators() {
        let mut state = State::default();
        let mut id = 0;
        let mut fill = |user: &str| {
            let started = (0..20).filter(|_| {
                id += 1;
                start(&mut state, id, user).is_ok()
            });
            started.count()
        };
        let started: Vec<_> = (0..73).map(|user| fill(&user.to_string())).collect();
        assert_eq!(started, [vec![8; 8], vec![1; 64], vec![0]].concat());
        assert_eq!(fill("admin"), 8);
    }

    #[test]
    fn records_are_bounded_and_evicted_from_the_heaviest_users() {
        let mut state = State::default();
        start(&mut state, 0, "0").unwrap();
        for id in 1..600 {
            let user = if id == 1 {
                "light".to_owned()
            } else {
                (id / 30).to_string()
            };
            start(&mut state, id, &user).unwrap();
            state.change_bulk_job(id, &BulkChange::Cancel, id).unwrap();
            assert!(id >= 30 || state.bulk_jobs.len() <= USER_RECORDS_MAX + 1);
        }
        assert_eq!(state.bulk_jobs.len(), RECORDS_MAX);
        assert!(state.bulk_jobs.contains_key(&0) && state.bulk_jobs.contains_key(&1));
    }
}
