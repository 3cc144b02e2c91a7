//! The state of the cluster. It has no absolute time and no version number, only ages and whether a version is still current.

/// Servers and witnesses grant promises. The servers have the first index.
pub const GRANTORS: usize = 4;
pub const SERVERS: usize = 0;

/// Ticks since an event.
pub type Age = u8;
/// Index in the terms of the scope.
pub type TermsId = u8;
/// `None` is a withdrawal.
pub type Declaration = Option<TermsId>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub grantors: [Grantor; GRANTORS],
    pub api: Api,
    /// An attempt that fails has no effect, so one stands for those of all servers.
    pub attempt: Option<Attempt>,
    pub agent: Agent,
    pub sandbox: Option<Sandbox>,
    pub has_marker: bool,
    pub was_killed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Grantor {
    pub promised: Age,
    /// A recent restart after the last promise.
    pub restarted: Option<Age>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Api {
    pub declared: Declaration,
    /// The writes that can still be stored, as a set of [`write_bit`].
    pub writes: u8,
    pub is_released: bool,
}

pub fn write_bit(declaration: Declaration) -> u8 {
    declaration.map_or(1, |terms| 2 << terms)
}

/// An attempt of the servers to release the pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attempt {
    pub terms: TermsId,
    pub round: Round,
    pub answers: [Option<Answer>; GRANTORS],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Round {
    #[default]
    First,
    LeaseRead,
    Second,
    Deleting,
}

/// The answers of one grantor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Answer {
    /// The duration in the first answer.
    pub silence_ms: u32,
    /// The second answer has, or will have, another version.
    pub is_outdated: bool,
    pub is_repeated: bool,
}

/// A `fencing::Fence`, relative to the present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RelativeFence {
    /// One bit for each [`TermsId`].
    pub terms: u8,
    /// Time until the stop, and until the kill.
    pub deadline_ms: Option<(i32, i32)>,
    pub is_held: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Sandbox {
    /// The default stands for no guard.
    pub guard: RelativeFence,
    /// A container has passed the start gate.
    pub is_running: bool,
}

/// The memory of the agent. The default is an agent that has just started, or none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Agent {
    pub has_worker: bool,
    pub waits_for_list: bool,
    pub waits_for_fence: bool,
    pub task: Task,
    pub write: Write,
}

/// The fencer's task for the pod.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Task {
    #[default]
    Untracked,
    Tracked {
        is_inherited: bool,
    },
    /// The fence is also the runtime's order: the task passes each change on before it yields.
    Running(RelativeFence),
}

/// The progress of `Declarer::reconcile`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Write {
    #[default]
    Idle,
    Read(PodCopy),
    Prepared(PodCopy, TermsId),
    Sent(Declaration),
    Stored(Declaration),
    Withdrawn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PodCopy {
    pub declared: Declaration,
    pub is_current: bool,
}

impl State {
    pub fn is_running(&self) -> bool {
        self.sandbox.is_some_and(|sandbox| sandbox.is_running)
    }

    pub fn fence(&self) -> Option<RelativeFence> {
        if let Task::Running(fence) = self.agent.task { Some(fence) } else { None }
    }

    /// Like `Runtime::guarded_fence`.
    pub fn guarded_fence(&self) -> Option<RelativeFence> {
        self.sandbox.map(|sandbox| sandbox.guard).filter(|fence| fence.deadline_ms.is_some())
    }
}

/// A possible step, with the state that it leads to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Step {
    pub name: &'static str,
    pub next: State,
}

/// Collects the steps that are possible in a state.
pub struct Steps<'a> {
    pub from: &'a State,
    pub all: &'a mut Vec<Step>,
}

impl Steps<'_> {
    pub fn add(&mut self, name: &'static str, change: impl FnOnce(&mut State)) {
        let mut next = *self.from;
        change(&mut next);
        if next != *self.from {
            self.all.push(Step { name, next });
        }
    }
}
