//! Property tests against a model of four nodes, with crashes, elections and operator requests.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};
use types::NodeId;

use super::*;

const NODES: u64 = 4;
const OLD: &str = "1.9.0";
const NEW: &str = "1.10.0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Build {
    Good,
    FailsCheckOnOneNode,
    Crashes,
    FailsProbe,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// The leader advances the state, with or without a timeout.
    Tick(bool),
    /// A node starts if it is down, and performs its task otherwise.
    Work(u64),
    Heal,
    Kill(u64),
    Elect(u64),
    /// Drives fail or return, which decides whether a node can be spared.
    SetDegraded(bool),
    Request(Control),
    Update,
    Rollback,
    Drain(u64),
}

struct Node {
    is_up: bool,
    /// The version that starts after a kill.
    installed: String,
    report: NodeReport,
}

struct Model {
    build: Build,
    state: RolloutState,
    nodes: Vec<Node>,
    leader: u64,
    is_healed: bool,
    is_degraded: bool,
    /// The nodes that the current rollout has restarted, in order.
    restarted: Vec<u64>,
}

fn target(version: &str) -> Target {
    Target {
        version: version.to_owned(),
        manifest: None,
    }
}

impl Model {
    fn new(build: Build, is_external: bool) -> Self {
        let node = |_| Node {
            is_up: true,
            installed: OLD.to_owned(),
            report: NodeReport {
                version: OLD.to_owned(),
                is_external,
                incarnation: 1,
                ..NodeReport::default()
            },
        };
        let mut model = Self {
            build,
            state: RolloutState::default(),
            nodes: (0..NODES).map(node).collect(),
            leader: 0,
            is_healed: true,
            is_degraded: false,
            restarted: Vec::new(),
        };
        model.apply(Event::Update);
        model
    }

    fn rollout(&self) -> &Rollout {
        self.state.current.as_ref().unwrap()
    }

    fn observe(&self, is_overdue: bool) -> Observation {
        let observe = |node: &Node| ObservedNode {
            address: "node".to_owned(),
            is_alive: node.is_up,
            report: node.is_up.then(|| NodeReport {
                is_caught_up: self.is_healed,
                sets_can_spare: !self.is_degraded,
                raft_can_spare: self.nodes.iter().all(|node| node.is_up),
                ..node.report.clone()
            }),
        };
        let nodes = (0..)
            .map(NodeId::new)
            .zip(self.nodes.iter().map(observe))
            .collect();
        Observation {
            leader: Some(NodeId::new(self.leader)),
            nodes,
            is_overdue,
            layout_can_spare: true,
        }
    }

    fn start(&self, goal: Goal) -> Result<RolloutState, Error> {
        let plan = Plan {
            goal,
            gates: Gates::All,
            dry_run: false,
            caller_node: None,
            now_ms: 0,
        };
        self.state.start(plan, &self.observe(false))
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Tick(is_overdue) => self.commit(self.state.advance(&self.observe(is_overdue))),
            Event::Request(control) => {
                self.commit(self.state.control(control, &self.observe(false)).ok())
            }
            Event::Update => self.commit(self.start(Goal::Update(target(NEW))).ok()),
            Event::Rollback => self.commit(self.start(Goal::Rollback(target(OLD))).ok()),
            Event::Drain(id) => self.commit(self.start(Goal::Drain(NodeId::new(id))).ok()),
            Event::Work(id) => self.work(id),
            Event::Heal => self.is_healed = self.nodes.iter().all(|node| node.is_up),
            Event::Kill(id) => self.stop(id, None),
            Event::Elect(id) => self.leader = id,
            Event::SetDegraded(is_degraded) => self.is_degraded = is_degraded,
        }
    }

    /// Checks the invariants of a transition, and makes it.
    fn commit(&mut self, next: Option<RolloutState>) {
        let Some(next) = next else { return };
        assert_eq!(next.revision, self.state.revision + 1);
        let before = self.state.current.as_ref();
        let after = next.current.as_ref().unwrap();
        assert!(
            after
                .nodes
                .values()
                .filter(|node| node.phase.is_turn())
                .count()
                <= 1
        );
        assert!(next.drained.len() <= 1);
        if before.is_some_and(|before| before.id != after.id) {
            assert_eq!(before.unwrap().turn(), None, "a turn was abandoned");
            self.restarted.clear();
        }
        if let Some((id, node)) = after.turn()
            && node.task == next.revision
            && node.phase != Phase::Verifying
        {
            let before = before.unwrap();
            assert_eq!((before.status, before.turn()), (Status::Running, None));
            assert!(
                self.nodes.iter().all(|node| node.is_up),
                "two nodes would be down"
            );
            assert!(self.is_healed && !self.is_degraded, "a gate was closed");
            assert!(next.drained.iter().all(|drained| *drained == id));
            let is_last = after
                .nodes
                .values()
                .filter(|node| node.phase != Phase::Done)
                .count()
                == 1;
            assert!(id.as_u64() != self.leader || is_last || before.nodes[&id].incarnation > 0);
        }
        if let Some(target) = after.goal.target()
            && after.status == Status::Done
            && after.gates != Gates::Forced
            && before.is_some_and(|before| before.status == Status::Running)
        {
            assert!(
                self.nodes
                    .iter()
                    .all(|node| node.installed == target.version)
            );
        }
        self.state = next;
    }

    /// Stops a node. It starts again with `trial`, or else with its installed version.
    fn stop(&mut self, id: u64, trial: Option<&str>) {
        let node = &mut self.nodes[id as usize];
        node.is_up = false;
        self.is_healed = false;
        node.report.result = None;
        node.report.incarnation += 1;
        node.report.version = trial.unwrap_or(&node.installed).to_owned();
    }

    fn work(&mut self, id: u64) {
        let rollout = self.rollout().clone();
        let is_unsafe = rollout.is_turn_unsafe(&self.observe(false));
        let node = &mut self.nodes[id as usize];
        let was_up = std::mem::replace(&mut node.is_up, true);
        let Some(own) = rollout.nodes.get(&NodeId::new(id)).filter(|_| was_up) else {
            return;
        };
        let version = rollout.goal.target().map(|target| target.version.as_str());
        let build = if version == Some(NEW) {
            self.build
        } else {
            Build::Good
        };
        let error = match own.phase {
            Phase::Staging => (build == Build::FailsCheckOnOneNode && id == 2).then(String::new),
            Phase::WaitingForImage if version != Some(&node.installed) => {
                node.installed = version.unwrap().to_owned();
                return self.stop(id, None);
            }
            Phase::Restarting
                if is_unsafe
                    || node
                        .report
                        .result
                        .as_ref()
                        .is_some_and(|result| result.task == own.task) =>
            {
                None
            }
            Phase::Restarting if own.incarnation == node.report.incarnation => {
                assert!(
                    self.nodes.iter().all(|node| node.is_up),
                    "two nodes are down"
                );
                self.restarted.push(id);
                assert_ne!(build, Build::FailsCheckOnOneNode);
                assert!(build == Build::Good || BTreeSet::from_iter(&self.restarted).len() == 1);
                return self.stop(id, version.filter(|_| build != Build::Crashes));
            }
            Phase::Verifying if build == Build::FailsProbe => return self.stop(id, None),
            Phase::Draining => None,
            Phase::Verifying => {
                node.installed.clone_from(&node.report.version);
                None
            }
            _ => return,
        };
        node.report.result = Some(TaskResult {
            task: own.task,
            error,
        });
    }

    /// Runs without faults until the rollout needs an operator.
    fn settle(&mut self) {
        self.is_degraded = false;
        for _ in 0..40 {
            (0..NODES).for_each(|id| self.work(id));
            self.apply(Event::Heal);
            self.apply(Event::Tick(false));
        }
        assert!(!self.rollout().is_in_progress(), "{:?}", self.state);
    }

    fn runs_everywhere(&self, version: &str) -> bool {
        self.nodes.iter().all(|node| node.report.version == version)
    }
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        60 => Just(Event::Tick(false)),
        120 => (0..NODES).prop_map(Event::Work),
        20 => Just(Event::Heal),
        2 => Just(Event::Tick(true)),
        3 => (0..NODES).prop_map(Event::Kill),
        5 => (0..NODES).prop_map(Event::Elect),
        1 => Just(Event::SetDegraded(true)),
        6 => Just(Event::SetDegraded(false)),
        2 => Just(Event::Request(Control::Pause)),
        8 => Just(Event::Request(Control::Resume { force: false })),
        1 => Just(Event::Request(Control::Cancel)),
        3 => Just(Event::Update),
        2 => Just(Event::Rollback),
        1 => (0..NODES).prop_map(Event::Drain),
        8 => (0..NODES).prop_map(|id| Event::Request(Control::Undrain(NodeId::new(id)))),
    ];
    vec(event, 0..500)
}

proptest! {
    #[test]
    fn good_release_can_be_completed_and_rolled_back_after_any_history(
        events in events(),
        is_external in any::<bool>(),
    ) {
        let mut model = Model::new(Build::Good, is_external);
        events.into_iter().for_each(|event| model.apply(event));
        (0..NODES).for_each(|id| model.apply(Event::Request(Control::Undrain(NodeId::new(id)))));
        model.apply(Event::Request(Control::Cancel));
        model.settle();
        for (event, version) in [(Event::Update, NEW), (Event::Rollback, OLD)] {
            model.apply(event);
            model.settle();
            assert!(model.runs_everywhere(version), "{:?}", model.state);
        }
    }

    #[test]
    fn bad_release_reaches_at_most_one_node_and_is_never_installed(
        events in events(),
        build in prop_oneof![Just(Build::FailsCheckOnOneNode), Just(Build::Crashes), Just(Build::FailsProbe)],
    ) {
        let mut model = Model::new(build, false);
        events.into_iter().for_each(|event| model.apply(event));
        model.settle();
        assert!(model.nodes.iter().all(|node| node.installed == OLD));
    }
}

#[test]
fn leader_is_last_and_finalize_ends_rollbacks() {
    let mut model = Model::new(Build::Good, false);
    assert_eq!(model.start(Goal::Restart), Err(Error::Busy("update")));
    model.settle();
    assert_eq!(model.restarted, [1, 2, 3, 0]);
    assert!(matches!(
        model.start(Goal::Update(target(OLD))),
        Err(Error::Downgrade { .. })
    ));
    let older = model.start(Goal::Rollback(target("1.0.0")));
    assert_eq!(older, Err(Error::NotPreviousVersion(OLD.to_owned())));
    model.apply(Event::Request(Control::Finalize));
    assert_eq!(
        model.start(Goal::Rollback(target(OLD))),
        Err(Error::NoPreviousVersion)
    );
}

#[test]
fn finalize_needs_every_node_on_one_confirmed_version() {
    let mut model = Model::new(Build::Good, false);
    model.settle();
    let check = |model: &Model| model.state.check_can_finalize(&model.observe(false));
    model.nodes[1].report.is_on_trial = true;
    assert!(matches!(check(&model), Err(Error::OnTrial(_))));
    model.stop(1, Some(OLD));
    assert!(matches!(check(&model), Err(Error::Unavailable(_))));
    model.work(1);
    assert_eq!(check(&model), Err(Error::MixedVersions));
}

#[test]
fn node_that_stays_offline_halts_the_rollout_at_every_step() {
    for (steps, victim) in (0..12).flat_map(|steps| (0..NODES).map(move |id| (steps, id))) {
        let mut model = Model::new(Build::Good, false);
        for step in 0..40 {
            if step == steps {
                model.stop(victim, None);
            }
            (0..NODES)
                .filter(|id| step < steps || *id != victim)
                .for_each(|id| model.work(id));
            model.apply(Event::Heal);
            model.apply(Event::Tick(step > 30));
        }
        assert_eq!(
            model.rollout().status,
            Status::Halted,
            "node {victim} at step {steps}"
        );
    }
}

#[test]
fn node_that_a_forced_rollback_skipped_can_be_rolled_back_later() {
    let mut model = Model::new(Build::Good, false);
    model.settle();
    model.apply(Event::Kill(2));
    model.apply(Event::Rollback);
    model.apply(Event::Request(Control::Resume { force: true }));
    // The model's gates apply, so the node returns before the first turn.
    model.settle();
    assert_eq!(
        (model.rollout().status, &*model.nodes[2].installed),
        (Status::Done, NEW)
    );
    model.apply(Event::Rollback);
    model.settle();
    assert!(model.runs_everywhere(OLD) && model.state.previous_versions.is_empty());
}

#[test]
fn halted_update_is_not_discarded_by_a_dry_run_or_finalize() {
    let mut model = Model::new(Build::Crashes, false);
    model.settle();
    let plan = Plan {
        goal: Goal::Update(target(NEW)),
        gates: Gates::All,
        dry_run: true,
        caller_node: None,
        now_ms: 0,
    };
    let observation = model.observe(false);
    let halted = Err(Error::Halted("update"));
    assert_eq!(model.state.start(plan, &observation), halted);
    assert_eq!(model.state.control(Control::Finalize, &observation), halted);
}

#[test]
fn node_with_a_waiting_caller_does_not_go_first() {
    let mut rollout = Model::new(Build::Good, false).rollout().clone();
    rollout.caller_node = Some(NodeId::new(0));
    assert_eq!(
        rollout.next_node(Some(NodeId::new(2))),
        Some(NodeId::new(1))
    );
    assert!(!rollout.has_changed_a_node());
    rollout.nodes.get_mut(&NodeId::new(1)).unwrap().phase = Phase::Done;
    assert_eq!(
        rollout.next_node(Some(NodeId::new(2))),
        Some(NodeId::new(0))
    );
    assert!(rollout.has_changed_a_node());
}

#[test]
fn cancel_or_pause_ends_the_wait_for_an_image_without_the_leader() {
    for control in [Control::Cancel, Control::Pause] {
        let mut model = Model::new(Build::Good, true);
        (0..NODES).for_each(|id| model.work(id));
        (0..2).for_each(|_| model.apply(Event::Tick(false)));
        let (id, node) = model.rollout().turn().unwrap();
        assert_eq!(node.phase, Phase::WaitingForImage);
        model.apply(Event::Request(control));
        assert_eq!(model.state.check_idle(true), Ok(()), "{control:?}");
        assert_eq!(
            model.rollout().next_node(Some(NodeId::new(model.leader))),
            Some(id)
        );
    }
}

#[test]
fn accepted_downtime_opens_the_gates_only_if_the_layout_cannot_spare_a_node() {
    let mut model = Model::new(Build::Good, false);
    model.is_degraded = true;
    let rollout = Rollout {
        gates: Gates::AllowDowntime,
        ..model.rollout().clone()
    };
    let mut observation = model.observe(false);
    assert!(rollout.is_turn_unsafe(&observation));
    observation.layout_can_spare = false;
    assert_eq!(rollout.blocker(&observation), None);
}
