//! PodTemplate.

use std::sync::LazyLock;

use jiff::Timestamp;

use crate::definitions::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, json};
use api::resource::{Resource, Strategy};

use crate::definitions::builtin::{Builtin, Col};
use crate::definitions::pod_spec;
use api::resource::columns::{name_cell, template_cells};
use api::selector;

pub const POD_TEMPLATE: Builtin = Builtin::new("", "v1", "PodTemplate", "podtemplates", "LIXB2x4IFpk=")
    .namespaced()
    .columns(POD_TEMPLATE_COLUMNS)
    .generation()
    .strategy(&PodTemplate);

const POD_TEMPLATE_COLUMNS: &[Col] = &[
    ("Name", "string", "name", 0),
    ("Containers", "string", "", 0),
    ("Images", "string", "", 0),
    ("Pod Labels", "string", "", 0),
];

/// Sets defaults of the pod template in another object, for example a Deployment.
pub fn default_pod_template(template: &mut Value) {
    static KIND: LazyLock<Resource> = LazyLock::new(|| POD_TEMPLATE.resource());
    let mut object = json!({ "template": template.take() });
    api::writes::steps::default(&KIND, &mut object);
    *template = object["template"].take();
}

struct PodTemplate;

impl Strategy for PodTemplate {
    fn default(&self, _r: &Resource, object: &mut Value) {
        pod_spec::default_template(object, "template");
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        pod_spec::validate_template(object, "template", &mut errors);
        errors.0
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        pod_spec::of_template(object, old, "template")
    }

    fn row(&self, _r: &Resource, object: &Value, _now: Timestamp) -> Vec<Value> {
        let [names, images] = template_cells(object, "template.spec");
        let labels = selector::format_map(get(object, "template.metadata.labels"));
        vec![name_cell(object), names, images, labels.into()]
    }
}
