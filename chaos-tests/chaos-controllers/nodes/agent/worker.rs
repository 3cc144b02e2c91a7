//! Pod worker: the real state machine, whose effects are executed at once on the simulated machine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use agent::pod::adopt::{Observed, ObservedState, adopt};
use agent::pod::clock::shift;
use agent::pod::effect::Effect;
use agent::pod::input::{Input, StartFailure};
use agent::pod::state::{Instance, PodState, Run, Terminated};
use agent::pod::workers::{Inbox, Message, PodView, WorkerHandle};
use agent::pod::{spec, state_machine};
use base::StepDetector;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{mpsc, watch};

use super::host::SimulatedHost;
use crate::clock;
use crate::nodes::machine::{Container, Machine};

pub struct Worker {
    pub state: PodState,
    /// The pod has ended, and is to be deleted from the API.
    pub must_delete: bool,
    pub is_ready: bool,
    inputs: VecDeque<Input>,
    messages: mpsc::UnboundedReceiver<Message>,
    view: watch::Sender<PodView>,
    clock: StepDetector,
    host: Arc<SimulatedHost>,
}

/// Returns the state of a pod, with the container that the machine may have from an earlier agent.
pub fn initial_state(pod: Arc<Pod>, machine: &Machine) -> PodState {
    let container = machine.containers.get(spec::uid(&pod));
    let observed = container.map(|container| Observed {
        name: "main".to_owned(),
        attempt: container.attempt,
        image_id: String::new(),
        state: match container.is_running {
            true => ObservedState::Running(instance(container.attempt)),
            false => ObservedState::Exited(killed(container.attempt)),
        },
    });
    let sandbox = container.filter(|container| container.sandbox.is_some()).map(|_| 0);
    adopt(pod, sandbox, observed.into_iter().collect(), Timestamp::now()).0
}

impl Worker {
    pub fn start(state: PodState, host: Arc<SimulatedHost>) -> (Worker, WorkerHandle) {
        let (inbox, messages) = Inbox::new();
        let (view, viewer) =
            watch::channel(PodView { state: Arc::new(state.clone()), status: Arc::default() });
        let inputs = VecDeque::from([Input::Wake]);
        let clock = StepDetector::new(Timestamp::now(), Instant::now(), agent::pod::clock::MIN_CHANGE);
        (
            Worker { state, must_delete: false, is_ready: false, inputs, messages, view, clock, host },
            WorkerHandle { inbox, view: viewer },
        )
    }

    /// Handles all pending inputs. Returns whether the pod's status may have changed.
    pub fn run(&mut self, machine: &mut Machine, note: &dyn Fn(&Pod, &str)) -> bool {
        let had_inputs = self.handle_inputs(machine, note);
        let has_started =
            machine.containers.get(self.state.uid()).is_some_and(|own| own.ready_at <= clock::now());
        let is_ready = has_started && matches!(self.state.containers[0].run, Run::Running(_));
        std::mem::replace(&mut self.is_ready, is_ready) != is_ready || had_inputs
    }

    fn handle_inputs(&mut self, machine: &mut Machine, note: &dyn Fn(&Pod, &str)) -> bool {
        let now = Timestamp::now();
        if let Some(by) = self.clock.moved(now, Instant::now()) {
            shift(&mut self.state, by);
        }
        if let Some(container) = machine.containers.get_mut(self.state.uid()) {
            if std::mem::take(&mut container.is_sandbox_lost) {
                self.inputs.push_back(Input::SandboxLost);
            } else if !container.is_running && self.state.containers[0].run.instance().is_some() {
                self.inputs.push_back(Input::Exited(killed(container.attempt)));
            }
        }
        while let Ok(Message::Input(input)) = self.messages.try_recv() {
            self.inputs.push_back(input);
        }
        self.inputs
            .extend(state_machine::next_wake(&self.state).filter(|at| *at <= now).map(|_| Input::Wake));
        if self.inputs.is_empty() {
            return false;
        }
        while let Some(input) = self.inputs.pop_front() {
            if matches!(input, Input::Fenced { .. }) {
                note(&self.state.pod, "fenced");
                let serving = machine.containers.get(self.state.uid()).filter(|container| container.serves());
                machine.stops.extend(serving.map(Container::to_stop));
            }
            for effect in state_machine::step(&mut self.state, input, now) {
                let result = self.execute(effect, machine, note);
                self.inputs.extend(result);
            }
        }
        self.view.send_modify(|view| view.state = Arc::new(self.state.clone()));
        true
    }

    fn execute(&mut self, effect: Effect, machine: &mut Machine, note: &dyn Fn(&Pod, &str)) -> Option<Input> {
        let pod = &self.state.pod;
        let uid = self.state.uid();
        match effect {
            Effect::PrepareVolumes => Some(Input::VolumesReady(Ok(()))),
            Effect::CreateSandbox { .. } => Some(Input::SandboxReady(Ok(vec![[10, 244, 0, 2].into()]))),
            Effect::EnsureImage { container } => Some(Input::Image { container, result: Ok(String::new()) }),
            Effect::Start { container, attempt } => {
                let Some(guard) = self.host.check_start(machine, uid) else {
                    note(pod, "start refused");
                    let message = "the sandbox is fenced".to_owned();
                    let failure = StartFailure::NotCreated { reason: "CreateContainerError", message };
                    return Some(Input::Started { container, attempt, result: Err(failure) });
                };
                note(pod, "started");
                let pod_name = spec::name(pod).to_owned();
                let started = Container {
                    ready_at: clock::now() + self.host.startup(&pod_name),
                    pod_name,
                    attempt,
                    is_running: true,
                    sandbox: Some(guard),
                    ..Container::default()
                };
                machine.containers.insert(uid.to_owned(), started);
                Some(Input::Started { container, attempt, result: Ok(instance(attempt)) })
            }
            Effect::Stop { grace_s, hook, .. } => {
                let at =
                    clock::now() + spec::seconds(if hook { grace_s.max(spec::MIN_GRACE_S) } else { grace_s });
                let container = machine.containers.get_mut(uid)?;
                container.kill_at = Some(container.kill_at.map_or(at, |earlier| earlier.min(at)));
                None
            }
            Effect::WaitForProxies { .. } => Some(Input::ProxyWaitEnded),
            Effect::CleanUp => Some(Input::CleanedUp(Ok(()))),
            Effect::DeleteFromApi => {
                self.must_delete = true;
                None
            }
            Effect::Purge => {
                machine.containers.remove(uid);
                machine.markers.remove(uid);
                Some(Input::Purged)
            }
            _ => None,
        }
    }
}

fn instance(attempt: u32) -> Instance {
    Instance { id: attempt.to_string(), started_at: Timestamp::now(), user: None }
}

fn killed(attempt: u32) -> Terminated {
    let id = attempt.to_string();
    let reason = "Error".to_owned();
    let now = Some(Timestamp::now());
    Terminated {
        id,
        exit_code: 137,
        signal: None,
        reason,
        message: String::new(),
        started_at: now,
        finished_at: now,
        user: None,
    }
}
