//! Spans for the steps that start a pod, in the trace of the request that has caused it.

use api::accessors::Annotated;
use observe::trace::{ANNOTATION, Span};

use crate::pod::effect::Effect;
use crate::pod::spec;
use crate::pod::state::PodState;

pub struct Step {
    span: Span,
    name: &'static str,
    container: Option<usize>,
}

/// Returns `None` for other effects, and for pods without a trace.
pub fn begin(state: &PodState, effect: &Effect) -> Option<Step> {
    let (name, container) = match effect {
        Effect::PrepareVolumes => ("PrepareVolumes", None),
        Effect::CreateSandbox { .. } => ("CreateSandbox", None),
        Effect::EnsureImage { container } => ("EnsureImage", Some(*container)),
        Effect::Start { container, .. } => ("StartContainer", Some(*container)),
        _ => return None,
    };
    Some(Step { span: Span::of_object(state.pod.metadata.annotation(ANNOTATION)?)?, name, container })
}

impl Step {
    pub fn end(&self, state: &PodState) {
        let mut attributes = vec![
            ("k8s.namespace.name", spec::namespace(&state.pod)),
            ("k8s.pod.name", spec::name(&state.pod)),
        ];
        attributes
            .extend(self.container.map(|index| ("k8s.container.name", &*state.containers[index].spec.name)));
        self.span.end(self.name.to_owned(), &attributes, None);
    }
}
