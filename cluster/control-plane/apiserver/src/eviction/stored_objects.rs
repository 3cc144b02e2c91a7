//! A view of the store as the input of [`rules::eviction`], for evictions and cordons.

use api::Status;
use api::json::Value;
use registry::storage::View;
use registry::write::Stored;
use rules::eviction::{Kind, Objects};

pub(crate) const BUDGET_PREFIX: &str = "/policy/poddisruptionbudgets/";
const VOLUME_PREFIX: &str = "/core/persistentvolumes/";

pub struct StoredObjects<'a>(pub &'a View);

impl StoredObjects<'_> {
    fn list(&self, prefix: &str, label: Option<(&str, &str)>) -> Result<Vec<Value>, Status> {
        let mut found = Vec::new();
        for object in self.0.range(prefix, None) {
            if let Some((key, value)) = label
                && object.selectable()?.label(key) != Some(value)
            {
                continue;
            }
            found.push(Stored::parse(object)?.value);
        }
        Ok(found)
    }
}

impl Objects for StoredObjects<'_> {
    type Error = Status;

    fn object(&self, kind: Kind, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
        let key = match namespace {
            "" => format!("/{}/{name}", kind.resource),
            _ => format!("/{}/{namespace}/{name}", kind.resource),
        };
        Ok(Stored::read(self.0, &key)?.map(|stored| stored.value))
    }

    fn pods(&self, namespace: &str, label: Option<(&str, &str)>) -> Result<Vec<Value>, Status> {
        self.list(&format!("/core/pods/{namespace}/"), label)
    }

    fn volumes(&self, text: &str) -> Result<Vec<Value>, Status> {
        let mut found = Vec::new();
        for object in self.0.range(VOLUME_PREFIX, None) {
            if object.contains_text(text)? {
                found.push(Stored::parse(object)?.value);
            }
        }
        Ok(found)
    }

    fn budgets(&self, namespace: &str) -> Result<Vec<Value>, Status> {
        self.list(&format!("{BUDGET_PREFIX}{namespace}/"), None)
    }
}
