//! Tests for the order of service, on a simulated disk that serves one job at a time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use support::IoOwner;

use super::fair_queue::{BACKGROUND_WAIT_MAX, FairQueue, Lane, Running};

const THREADS: usize = 4;
const RUN_TICKS: u32 = 20_000;
const MS: Duration = Duration::from_millis(1);
/// With ticks this short, no job is slow.
const SSD_TICK: Duration = Duration::from_micros(10);
const BACKGROUND: IoOwner = IoOwner::BACKGROUND;
const READ: Option<Lane> = Some(Lane::Read);
const STAGE: Option<Lane> = Some(Lane::Stage);
const LOG: Option<Lane> = None;

fn user(number: u64) -> IoOwner {
    IoOwner::from_u64(100 + number)
}

/// An owner's clients, which each have one job at a time.
#[derive(Clone, Copy)]
struct Load {
    owner: IoOwner,
    lane: Option<Lane>,
    clients: usize,
    /// The ticks for which a job occupies the disk.
    cost: u32,
    /// The ticks between the end of a job and the client's next one.
    pause: u32,
}

fn load(owner: IoOwner, lane: Option<Lane>, clients: usize, cost: u32) -> Load {
    Load {
        owner,
        lane,
        clients,
        cost,
        pause: 1,
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Outcome {
    /// The part of the run for which the load occupied the disk.
    percent: u32,
    /// The most ticks from queuing a job to its end, after the first tenth of the run.
    latency_max: u32,
    threads_max: usize,
}

fn simulate(tick: Duration, loads: &[Load]) -> Vec<Outcome> {
    let origin = Instant::now();
    let mut queue = FairQueue::<(usize, u32)>::new(origin);
    // A load's index, the tick at which the job was queued, and its remaining cost.
    let mut disk = VecDeque::<(usize, u32, u32, Running)>::new();
    let clients = |(index, load): (usize, &Load)| vec![(index, 0); load.clients];
    let mut due: Vec<(usize, u32)> = loads.iter().enumerate().flat_map(clients).collect();
    let mut outcomes = vec![Outcome::default(); loads.len()];
    for time in 0..RUN_TICKS {
        let now = origin + tick * time;
        if let Some((index, queued, _, running)) = disk.pop_front_if(|job| job.2 == 0) {
            queue.finish(running, now);
            due.push((index, time + loads[index].pause));
            if queued > RUN_TICKS / 10 {
                outcomes[index].latency_max = outcomes[index].latency_max.max(time - queued);
            }
        }
        for (index, _) in due.extract_if(.., |(_, at)| *at <= time) {
            let load = loads[index];
            match load.lane {
                Some(lane) => queue.push(load.owner, lane, (index, time), now),
                None => {
                    disk.push_back((index, time, load.cost, queue.start_batch(load.owner, now)))
                }
            }
        }
        for lane in [Lane::Read, Lane::Stage] {
            while (disk.iter().filter(|job| loads[job.0].lane == Some(lane))).count() < THREADS
                && let Some(((index, queued), running)) = queue.pop(lane, THREADS, now)
            {
                disk.push_back((index, queued, loads[index].cost, running));
                let threads = disk.iter().filter(|job| job.0 == index).count();
                outcomes[index].threads_max = outcomes[index].threads_max.max(threads);
            }
        }
        if let Some((index, _, remaining, _)) = disk.front_mut() {
            *remaining -= 1;
            outcomes[*index].percent += 1;
        }
    }
    for outcome in &mut outcomes {
        outcome.percent = outcome.percent * 100 / RUN_TICKS;
    }
    outcomes
}

#[test]
fn lone_owner_gets_all_threads_and_all_time() {
    for owner in [user(0), IoOwner::NODE, BACKGROUND] {
        let outcome = simulate(MS, &[load(owner, READ, 16, 10)])[0];
        assert_eq!((outcome.percent, outcome.threads_max), (100, THREADS));
    }
}

#[test]
fn users_get_equal_time_whatever_the_number_and_cost_of_their_jobs() {
    for tick in [MS, SSD_TICK] {
        let loads = [load(user(0), READ, 200, 30), load(user(1), READ, 8, 10)];
        let outcomes = simulate(tick, &loads);
        let [heavy, light] = [0, 1].map(|index| outcomes[index].percent);
        assert!(light >= 35 && heavy >= 35, "{outcomes:?}");
        assert!(heavy + light >= 99, "{outcomes:?}");
    }
}

#[test]
fn light_user_waits_for_one_job_of_a_heavy_user_in_any_lane() {
    for lane in [READ, STAGE, LOG] {
        let loads = [load(user(0), STAGE, 200, 30), load(user(1), lane, 1, 10)];
        let outcomes = simulate(MS, &loads);
        assert!(outcomes[1].latency_max <= 30 + 10, "{lane:?}: {outcomes:?}");
        assert!(outcomes[0].percent + outcomes[1].percent >= 99);
    }
}

#[test]
fn background_gets_its_share_beside_any_number_of_users() {
    for (tick, users) in [(MS, 1), (MS, 10), (SSD_TICK, 1), (SSD_TICK, 10)] {
        let mut loads = vec![load(BACKGROUND, READ, 4, 10)];
        loads.extend((0..users).map(|number| load(user(number), READ, 16, 10)));
        let percent = simulate(tick, &loads)[0].percent;
        assert!((15..=25).contains(&percent), "{users} users: {percent}");
    }
}

#[test]
fn background_yields_to_a_sequential_client_in_any_lane() {
    for lane in [READ, STAGE, LOG] {
        let loads = [load(BACKGROUND, READ, 4, 40), load(user(0), lane, 1, 16)];
        let outcomes = simulate(MS, &loads);
        assert!(
            (15..=25).contains(&outcomes[0].percent),
            "{lane:?}: {outcomes:?}"
        );
        assert!(outcomes[1].percent >= 70, "{lane:?}: {outcomes:?}");
    }
}

#[test]
fn background_uses_the_time_that_an_occasional_client_leaves() {
    let occasional = Load {
        pause: 500,
        ..load(user(0), READ, 1, 10)
    };
    let outcomes = simulate(MS, &[load(BACKGROUND, READ, 4, 10), occasional]);
    assert!(outcomes[0].percent >= 90, "{outcomes:?}");
}

#[test]
fn background_backlog_waits_for_a_bounded_time() {
    let loads = [
        load(BACKGROUND, READ, 32, 20),
        load(user(0), READ, 200, 30),
        load(user(1), STAGE, 200, 30),
    ];
    let latency = MS * simulate(MS, &loads)[0].latency_max;
    assert!(latency < 2 * BACKGROUND_WAIT_MAX, "{latency:?}");
}

#[test]
fn users_beyond_the_table_are_served_and_never_count_as_background() {
    let now = Instant::now();
    let mut queue = FairQueue::new(now);
    (0..1000).for_each(|number| queue.push(user(number), Lane::Read, number, now));
    let mut served = Vec::new();
    while let Some((number, running)) = queue.pop(Lane::Read, THREADS, now + MS) {
        served.push(number);
        queue.finish(running, now + MS);
    }
    served.sort_unstable();
    assert_eq!(served, Vec::from_iter(0..1000));
    let waiting = queue.times(now + MS).map(|time| time.waiting);
    assert_eq!(waiting, [1000 * MS, Duration::ZERO]);
}

#[test]
fn concurrent_jobs_divide_the_reported_time() {
    let now = Instant::now();
    let mut queue = FairQueue::new(now);
    queue.push(BACKGROUND, Lane::Stage, (), now);
    let (_, running) = queue.pop(Lane::Stage, THREADS, now + 2 * MS).unwrap();
    let batch = queue.start_batch(user(0), now + 4 * MS);
    queue.finish(running, now + 10 * MS);
    queue.finish(batch, now + 11 * MS);
    let times = queue.times(now + 99 * MS);
    let millis = times.map(|time| [time.busy, time.waiting].map(|time| time.as_millis()));
    assert_eq!(millis, [[4, 0], [5, 2]]);
}
