//! Generates a request to the API server, and the responses of the webhook that it leads to.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::document::{Document, bytes};

pub const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// Plural, kind, and version of the ConversionReview.
pub const KINDS: [(&str, &str, &str); 2] = [("widgets", "Widget", "v1"), ("gadgets", "Gadget", "v1beta1")];

#[derive(Clone, Deserialize, Serialize)]
pub struct Case {
    /// Contained in the request, so that the webhook finds its responses.
    pub name: String,
    /// The collection and the object to create before the request.
    pub stored: Option<(String, Value)>,
    pub method: String,
    pub path: String,
    pub body: String,
    /// The last one is repeated.
    pub replies: Vec<Reply>,
}

/// `$UID` stands for the UID of the review, `$OBJECT` for that of the object to convert, and `$URL` for the webhook's server.
#[derive(Clone, Deserialize, Serialize)]
pub struct Reply {
    pub code: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

pub fn generate(seed: u64) -> Case {
    let mut generator = Generator { name: format!("case-{seed}"), random: StdRng::seed_from_u64(seed) };
    match seed % 10 {
        0..=2 => generator.admission("mutating"),
        3 => generator.admission("validating"),
        4 => generator.conversion(),
        5 => generator.token_review(),
        6 => generator.access_review(),
        7 | 8 => generator.patching_webhook(),
        _ => generator.request(),
    }
}

pub fn widget(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name},
        "spec": {"text": "a", "list": [1, 2, {"k": "v"}], "map": {"a/b": 1, "c~d": 2, "": 3}, "none": null}})
}

struct Generator {
    name: String,
    random: StdRng,
}

impl Generator {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.random).unwrap().clone()
    }

    fn post(&self, path: &str, body: &Value, replies: Vec<Reply>) -> Case {
        let (method, path) = ("POST".to_owned(), format!("{path}?dryRun=All"));
        Case { name: self.name.clone(), stored: None, method, path, body: body.to_string(), replies }
    }

    fn admission(&mut self, sort: &str) -> Case {
        let version = self.pick(&["v1", "v1", "v1beta1"]);
        let mut response = json!({"uid": "$UID", "allowed": self.random.random_bool(0.7),
            "warnings": ["one", "two"], "auditAnnotations": {"note": "text"}});
        response["status"] = self.pick(&[
            json!({}),
            json!({"code": 403, "reason": "Forbidden", "message": "no", "status": "Failure", "metadata": {}}),
            json!({"message": "no", "details": {"causes": [{"field": "spec", "message": "wrong"}]}}),
        ]);
        if self.random.random_bool(if sort == "mutating" { 0.8 } else { 0.1 }) {
            response["patch"] = self.encoded(r#"[{"op":"add","path":"/spec/added","value":true}]"#);
            response["patchType"] =
                self.pick(&["JSONPatch", "JSONPatch", "JSONPatch", "JSONPatch", "Merge"]).into();
        }
        let mut review = self.review("admission.k8s.io", version, "AdmissionReview");
        review["response"] = response;
        if self.random.random_bool(0.2) {
            review["request"] =
                json!({"uid": "$UID", "dryRun": true, "object": {"a": 1}, "userInfo": {"groups": ["g"]}});
        }
        let replies = self.replies(review);
        self.admitted(WIDGETS, widget(&self.name), (sort, version), replies)
    }

    /// Returns the creation of an object whose label selects one webhook.
    fn admitted(&mut self, path: &str, mut object: Value, hook: (&str, &str), replies: Vec<Reply>) -> Case {
        let policy = self.pick(&["fail", "ignore"]);
        object["metadata"]["labels"] = json!({"hook": format!("{}-{}-{policy}", hook.0, hook.1)});
        self.post(path, &object, replies)
    }

    /// A valid review with an unusual patch.
    fn patching_webhook(&mut self) -> Case {
        let (path, object, patch) = match self.random.random_bool(0.15) {
            true => {
                let value = Document::changed(self.encoded("abc"), 1, &mut self.random);
                let patch = format!(r#"[{{"op":"add","path":"/data","value":{{"k":{value}}}}}]"#);
                (SECRETS, json!({"metadata": {"name": self.name}}), patch)
            }
            false => (WIDGETS, widget(&self.name), self.patch()),
        };
        let review = json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response":
            {"uid": "$UID", "allowed": true, "status": {}, "patchType": "JSONPatch", "patch": self.encoded(&patch)}});
        let reply = Reply { code: 200, headers: Vec::new(), body: review.to_string() };
        self.admitted(path, object, ("mutating", "v1"), vec![reply])
    }

    fn patch(&mut self) -> String {
        let operations = Vec::from_iter((0..self.pick(&[1, 1, 1, 2, 3])).map(|_| self.operation()));
        Document::changed(operations.into(), self.pick(&[0, 0, 2]), &mut self.random)
    }

    fn operation(&mut self) -> Value {
        const PATHS: &str = "/spec/text /spec/text /spec/new /spec/new /spec/none /spec/none/a /spec/text/a /spec/new/a \
            /spec/list /spec/list/0 /spec/list/- /spec/list/3 /spec/list/4 /spec/list/-1 /spec/list/-4 /spec/list/01 \
            /spec/list/+1 /spec/list/-0 /spec/list/x /spec/list/2/k /spec/list/-1/k /spec/map /spec/map/ /spec/map/a~1b \
            /spec/map/c~0d /spec/map/c~d /spec/map/~01 spec spec/text x/spec/text #/spec/text //spec";
        let paths = Vec::from_iter(PATHS.split(' '));
        let op = self.pick(&["add", "add", "add", "replace", "replace", "remove", "move", "copy", "test"]);
        let mut operation = json!({"op": op, "path": self.pick(&paths)});
        if matches!(op, "move" | "copy") {
            operation["from"] = self.pick(&paths).into();
        } else if self.random.random_bool(0.8) {
            operation["value"] =
                self.pick(&[json!("a"), json!(1), json!(null), json!({"k": "v"}), json!([1])]);
        }
        operation
    }

    /// Returns bytes as Go writes them, as Python's `encodebytes` does, or as serde does.
    fn encoded(&mut self, text: &str) -> Value {
        let encoded = STANDARD.encode(bytes(text));
        match self.random.random_range(0..12) {
            0..=4 => bytes(text).into(),
            5 => format!("{encoded}\n").into(),
            6 => encoded.trim_end_matches('=').into(),
            _ => encoded.into(),
        }
    }

    /// A request without a webhook, which the same rules apply to.
    fn request(&mut self) -> Case {
        if self.random.random_bool(0.6) {
            let path =
                format!("{WIDGETS}/stored?dryRun=All&fieldValidation={}", self.pick(&["Warn", "Ignore"]));
            return Case {
                method: "PATCH".to_owned(),
                path,
                body: self.patch(),
                ..self.post("", &Value::Null, vec![])
            };
        }
        let mut value = Document::changed(self.encoded("abcd"), 1, &mut self.random);
        let text = Document::changed("text".into(), 1, &mut self.random);
        if self.random.random_bool(0.1) {
            value = "[]".to_owned();
        }
        let body =
            format!(r#"{{"metadata":{{"name":"s"}},"data":{{"k":{value}}},"stringData":{{"t":{text}}}}}"#);
        Case { body, ..self.post(SECRETS, &Value::Null, vec![]) }
    }

    fn conversion(&mut self) -> Case {
        let (plural, kind, version) = self.pick(&[KINDS[0], KINDS[0], KINDS[1]]);
        let metadata =
            json!({"name": self.name, "namespace": "default", "uid": "$OBJECT", "labels": {"a": "b"}});
        let converted =
            json!({"apiVersion": "example.com/v2", "kind": kind, "metadata": metadata, "spec": {"a": "b"}});
        let mut review = self.review("apiextensions.k8s.io", version, "ConversionReview");
        review["response"] = json!({"uid": "$UID", "result": {"status": "Success", "code": 200}, "convertedObjects": [converted]});
        let collection = |version: &str| format!("/apis/example.com/{version}/namespaces/default/{plural}");
        let object = json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": self.name}});
        Case {
            name: self.name.clone(),
            stored: Some((collection("v1"), object)),
            method: "GET".to_owned(),
            path: format!("{}/{}", collection("v2"), self.name),
            body: String::new(),
            replies: self.replies(review),
        }
    }

    fn token_review(&mut self) -> Case {
        let mut review = self.review("authentication.k8s.io", "v1beta1", "TokenReview");
        review["metadata"] = json!({"creationTimestamp": null});
        review["spec"] = json!({"token": "t"});
        review["status"] = json!({"authenticated": self.random.random_bool(0.9), "audiences": [super::AUDIENCE],
            "user": {"username": "ada", "uid": "7", "groups": ["a", "b"], "extra": {"k": ["v"]}}});
        let replies = self.replies(review);
        self.post(
            "/apis/authentication.k8s.io/v1/tokenreviews",
            &json!({"spec": {"token": self.name}}),
            replies,
        )
    }

    fn access_review(&mut self) -> Case {
        let spec = json!({"user": self.name, "nonResourceAttributes": {"verb": "get", "path": "/x"}});
        let mut review = self.review("authorization.k8s.io", "v1", "SubjectAccessReview");
        review["spec"] = json!({"groups": ["g"]});
        review["status"] = json!({"allowed": self.random.random_bool(0.7), "denied": self.random.random_bool(0.2),
            "reason": "because", "evaluationError": ""});
        let replies = self.replies(review);
        self.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &json!({"spec": spec}), replies)
    }

    /// Returns `apiVersion` and `kind` of a review, which are not always the right ones.
    fn review(&mut self, group: &str, version: &str, kind: &str) -> Value {
        let other = if version == "v1" { "v1beta1" } else { "v1" };
        match self.random.random_range(0..30) {
            0 | 1 => json!({}),
            2 => json!({"apiVersion": format!("{group}/{other}"), "kind": kind}),
            3 => {
                json!({"apiVersion": self.pick(&[version, "/", "a/b/c", &format!("{group}/")]), "kind": kind})
            }
            4 => json!({"apiVersion": "v1", "kind": "Status"}),
            _ => json!({"apiVersion": format!("{group}/{version}"), "kind": kind}),
        }
    }

    fn replies(&mut self, review: Value) -> Vec<Reply> {
        let body = match self.random.random_bool(0.15) {
            true => self.framed(&review),
            false => Document::changed(review, 2, &mut self.random),
        };
        let code =
            if self.random.random_bool(0.05) { self.pick(&[201, 202, 206, 207, 400, 403]) } else { 200 };
        let content_type = match self.random.random_bool(0.15) {
            true => self.pick(&[
                "",
                "text/plain; charset=utf-8",
                "text/html;",
                "Application/JSON;charset=\"UTF-8\"",
                "application/yaml",
                "json",
                "application/json; charset",
                "application/json, text/plain",
                "application/json; a=b; A=c",
            ]),
            false => "application/json",
        };
        let mut replies = if self.random.random_bool(0.2) { self.detours() } else { Vec::new() };
        replies.push(Reply {
            code,
            headers: vec![("content-type".to_owned(), content_type.to_owned())],
            body,
        });
        replies
    }

    /// Returns a body that is more or less than the review as JSON.
    fn framed(&mut self, review: &Value) -> String {
        let json = review.to_string();
        let lines = review.as_object().unwrap().iter().map(|(key, value)| format!("{key}: {value}\n"));
        let deep = "[".repeat(200) + &"]".repeat(200);
        self.pick(&[
            format!("\u{ef}\u{bb}\u{bf}{json}"),
            format!(" \r\n\t{json}\n\n"),
            format!("{json}{json}"),
            format!("{json}\0"),
            format!("[{json}]"),
            format!("{},}}", &json[..json.len() - 1]),
            format!("{{\"large\": 1e999, \"deep\": {deep}, {}", &json[1..]),
            json[..json.len() / 2].to_owned(),
            json!(json).to_string(),
            lines.collect(),
            "null".to_owned(),
            "\n".to_owned(),
            String::new(),
        ])
    }

    /// Returns redirects or errors that precede the review.
    fn detours(&mut self) -> Vec<Reply> {
        let name = self.name.clone();
        let (code, header, value) = match self.random.random_bool(0.5) {
            true => {
                let places = [
                    format!("/moved/{name}"),
                    format!("../{name}/?a=b"),
                    format!("$URL/{name}"),
                    String::new(),
                ];
                (self.pick(&[301, 302, 303, 307, 307, 307, 308, 300]), "location", self.pick(&places))
            }
            false => {
                let delay =
                    self.pick(&["0", "0", "0", "1", "-1", "", "0.5", "Tue, 05 Jan 2027 10:00:00 GMT"]);
                (self.pick(&[429, 429, 500, 502, 503, 504, 409]), "retry-after", delay.to_owned())
            }
        };
        let count =
            if header == "location" || value == "0" { self.pick(&[1, 1, 1, 2, 9, 10, 11]) } else { 1 };
        let status = |reason: &str| {
            json!({"kind": "Status", "status": "Failure", "reason": reason, "message": "m"}).to_string()
        };
        let body = self.pick(&[String::new(), "later".to_owned(), status("Timeout"), status("Forbidden")]);
        vec![Reply { code, headers: vec![(header.to_owned(), value)], body }; count]
    }
}
