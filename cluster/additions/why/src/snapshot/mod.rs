//! The input of the model: responses of the API, and the time.
//!
//! The model does no I/O. A question that a snapshot cannot answer is recorded and fails; `fetch` then gets all recorded
//! requests in parallel, and runs the model again. Only the result of a run without such questions counts, so the model may
//! ignore a failed read wherever that cannot make a verdict healthy.
//!
//! - `health.rs`: the health checks of an API server
//! - `list.rs`: lists of objects with their index
//! - `fetch.rs`: the requests, with the permissions of the user

pub mod fetch;
mod health;
mod list;

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};

use api::json::Value;
use jiff::Timestamp;

use crate::kinds::{EVENT, Kind, POD};
use crate::object::{Object, text};
pub use crate::unread::{Read, Unread};
pub use list::Filter;
use list::List;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Request {
    List {
        kind: Kind,
        namespace: String,
        query: String,
    },
    Get {
        kind: Kind,
        namespace: String,
        name: String,
    },
    /// Any path with JSON.
    Document(String),
    /// Any path with text.
    Text(String),
    /// The path of a container's log.
    Log(String),
    /// Asks admission about a new pod, and stores nothing.
    DryRun {
        namespace: String,
        pod: String,
    },
}

enum Response {
    List(List),
    Document(Value),
    /// A log, or the message of a refusal.
    Text(String),
    /// The object or path does not exist.
    Nothing,
}

#[derive(Default)]
pub struct DryRun<'a> {
    /// The spec of the pod as it would be stored.
    pub admitted: Option<&'a Value>,
    pub refusal: Option<&'a str>,
}

pub struct Snapshot {
    pub now: Timestamp,
    /// The namespace in question; empty for the whole cluster.
    pub namespace: String,
    /// Answers have the last lines of crashed containers.
    pub has_logs: bool,
    /// The cluster is the copy of a rehearsal. Dry runs cost nothing there, and no pod can try a configuration.
    pub is_copy: bool,
    responses: HashMap<Request, Read<Response>>,
    wanted: RefCell<BTreeSet<Request>>,
}

impl Snapshot {
    pub fn new(now: Timestamp, namespace: &str) -> Snapshot {
        let (responses, wanted) = Default::default();
        Snapshot { now, namespace: namespace.to_owned(), has_logs: false, is_copy: false, responses, wanted }
    }

    /// `namespace` is ignored for cluster-scoped kinds.
    pub fn get(&self, kind: Kind, namespace: &str, name: &str) -> Read<Option<&Object>> {
        let namespace = if kind.is_namespaced { namespace } else { "" };
        if let Some(list) = self.whole(kind, namespace) {
            return Ok(list.filter(namespace, Filter::Name(name)).pop());
        }
        // Names come from free text such as `claimName`, which must not become a part of the URL.
        let is_name = |name: &str| api::formats::names::subdomain(name).is_empty();
        if !is_name(name) || !(namespace.is_empty() || is_name(namespace)) {
            return Ok(None);
        }
        Ok(self
            .ask(Request::Get { kind, namespace: namespace.to_owned(), name: name.to_owned() })?
            .all()
            .pop())
    }

    /// Lists a namespace, or all if it is empty. A kind that is not served has no objects.
    pub fn list(&self, kind: Kind, namespace: &str) -> Read<Vec<&Object>> {
        self.select(kind, namespace, Filter::All)
    }

    /// Like [`Self::list`], for the objects that match.
    pub fn select(&self, kind: Kind, namespace: &str, filter: Filter) -> Read<Vec<&Object>> {
        let namespace = if kind.is_namespaced { namespace } else { "" };
        if let Some(list) = self.whole(kind, namespace) {
            return Ok(list.filter(namespace, filter));
        }
        Ok(self.ask(Request::List { kind, namespace: namespace.to_owned(), query: filter.query() })?.all())
    }

    /// Returns the JSON at a path; `None` if the server has no such path.
    pub fn document(&self, path: impl Into<String>) -> Read<Option<&Value>> {
        Ok(match self.ask(Request::Document(path.into()))? {
            Response::Document(value) => Some(value),
            _ => None,
        })
    }

    /// Returns the end of a container's log.
    ///
    /// Invariant: the request is the user's own for `pods/log`, so an answer has no line that its reader may not read.
    pub fn log(&self, pod: &Object, container: &str, is_previous: bool, lines: usize) -> Read<&str> {
        let container = client::url_encode(container);
        let query = format!("container={container}&previous={is_previous}&tailLines={lines}");
        let path = format!("{}/{}/log?{query}", POD.path(pod.namespace()), pod.name());
        Ok(self.ask(Request::Log(path))?.text().unwrap_or_default())
    }

    /// Asks admission about a new pod.
    pub fn dry_run(&self, namespace: &str, pod: &Value) -> Read<DryRun<'_>> {
        let response = self.ask(Request::DryRun { namespace: namespace.to_owned(), pod: pod.to_string() })?;
        let admitted = if let Response::Document(pod) = response { Some(&pod["spec"]) } else { None };
        Ok(DryRun { admitted, refusal: response.text() })
    }

    /// Returns the newest event of an object that `matches`. Events only add details, so `None` also if they cannot be read.
    pub fn newest_event(&self, object: &Object, matches: impl Fn(&Value) -> bool) -> Option<&Object> {
        let events =
            self.select(EVENT, object.namespace(), Filter::Field("involvedObject.uid", object.uid()));
        events.ok()?.into_iter().filter(|event| matches(event)).max_by_key(|event| revision(event))
    }

    /// Returns the message of [`Self::newest_event`].
    pub fn event(&self, object: &Object, matches: impl Fn(&Value) -> bool) -> Option<&str> {
        self.newest_event(object, matches).map(|event| text(&event["message"]))
    }

    /// Returns whether a time is less than `seconds` ago, or in the future.
    pub fn is_recent(&self, time: Option<Timestamp>, seconds: i64) -> bool {
        time.is_some_and(|time| self.now.duration_since(time).as_secs() < seconds)
    }

    /// Returns whether this run has asked for something that is not here yet.
    pub fn is_incomplete(&self) -> bool {
        !self.wanted.borrow().is_empty()
    }

    /// Returns a list with all objects of a kind in a namespace.
    fn whole(&self, kind: Kind, namespace: &str) -> Option<&List> {
        ["", namespace].into_iter().find_map(|namespace| {
            match self.responses.get(&Request::all(kind, namespace)) {
                Some(Ok(Response::List(list))) => Some(list),
                _ => None,
            }
        })
    }

    fn ask(&self, request: Request) -> Read<&Response> {
        match self.responses.get(&request) {
            Some(response) => response.as_ref().map_err(Unread::clone),
            None => {
                self.wanted.borrow_mut().insert(request);
                Err(Unread::pending())
            }
        }
    }
}

impl Request {
    fn all(kind: Kind, namespace: &str) -> Request {
        let namespace = if kind.is_namespaced { namespace } else { "" };
        Request::List { kind, namespace: namespace.to_owned(), query: String::new() }
    }
}

impl Response {
    fn all(&self) -> Vec<&Object> {
        if let Response::List(list) = self { list.all() } else { Vec::new() }
    }

    fn text(&self) -> Option<&str> {
        if let Response::Text(text) = self { Some(text) } else { None }
    }
}

/// Returns the resource version of an object, which orders the writes of one kind.
pub fn revision(object: &Object) -> Option<u64> {
    text(&object["metadata"]["resourceVersion"]).parse().ok()
}
