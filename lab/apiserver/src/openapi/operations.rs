//! The `paths` of the OpenAPI documents: the operations of each resource, and their parameters.

use serde_json::{Map, Value, json};

use super::definitions::{Dialect, group_version_kind, list_id};
use crate::registry::resource_info::{ResourceInfo, Scope, Verb};
use crate::schema::{self, KindSchema};

/// Returns the OpenAPI paths of the resources in `entries` that belong to `group`.
pub(super) fn paths(group: &str, entries: &[ResourceInfo], dialect: Dialect) -> Map<String, Value> {
    let mut paths = Map::new();
    for info in entries.iter().filter(|info| info.group == group) {
        let Some(kind) = schema::find(group, info.version, info.kind) else { continue };
        let root = match group {
            "" => format!("/api/{}", info.version),
            _ => format!("/apis/{group}/{}", info.version),
        };
        let resource = info.resource;
        let namespaced = info.scope == Scope::Namespaced;
        let mut base = format!("{root}/{resource}");
        if namespaced {
            paths.insert(base, path_item(kind, kind, &[Verb::List], &COLLECTION, &[], dialect));
            base = format!("{root}/namespaces/{{namespace}}/{resource}");
        }
        let path_params: &[&str] = if namespaced { &["namespace"] } else { &[] };
        let object_params: &[&str] = if namespaced { &["name", "namespace"] } else { &["name"] };
        paths.insert(base.clone(), path_item(kind, kind, info.verbs, &COLLECTION, path_params, dialect));
        paths.insert(
            format!("{base}/{{name}}"),
            path_item(kind, kind, info.verbs, &OBJECT, object_params, dialect),
        );
        for sub in info.subresources {
            let body = match sub.kind {
                None => Some(kind),
                Some((group, version, kind)) => schema::find(group, version, kind),
            };
            if let Some(body) = body {
                let path = format!("{base}/{{name}}/{}", sub.name);
                paths.insert(path, path_item(kind, body, sub.verbs, &SUBRESOURCE, object_params, dialect));
            }
        }
    }
    paths
}

/// A verb, its HTTP method, and its name in `x-kubernetes-action`.
type Method = (Verb, &'static str, &'static str);

const COLLECTION: [Method; 3] = [
    (Verb::List, "get", "list"),
    (Verb::Create, "post", "post"),
    (Verb::DeleteCollection, "delete", "deletecollection"),
];
const OBJECT: [Method; 4] = [
    (Verb::Get, "get", "get"),
    (Verb::Update, "put", "put"),
    (Verb::Patch, "patch", "patch"),
    (Verb::Delete, "delete", "delete"),
];
const SUBRESOURCE: [Method; 4] = [
    (Verb::Get, "get", "get"),
    (Verb::Update, "put", "put"),
    (Verb::Patch, "patch", "patch"),
    (Verb::Create, "post", "post"),
];

/// Returns the operations that `verbs` allow on one path. `body` is the kind of the object in requests and responses. For some
/// subresources, it differs from `kind`.
fn path_item(
    kind: &'static KindSchema,
    body: &'static KindSchema,
    verbs: &[Verb],
    methods: &[Method],
    path_params: &[&str],
    dialect: Dialect,
) -> Value {
    let mut out = json!({"parameters": path_parameters(path_params, dialect)});
    for (verb, method, action) in methods.iter().filter(|(verb, ..)| verbs.contains(verb)) {
        out[*method] = operation(kind, body, *verb, action, dialect);
    }
    out
}

const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
const STATUS_ID: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
const PATCH_ID: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";

/// The name, type and description of a query parameter.
type Parameter = (&'static str, &'static str, &'static str);

const DRY_RUN: Parameter = ("dryRun", "string", "`All` processes the request without storing the result.");
const FIELD_MANAGER: Parameter = ("fieldManager", "string", "The manager name to record in `managedFields`.");
const FIELD_VALIDATION: Parameter = (
    "fieldValidation",
    "string",
    "How to handle unknown and duplicate fields: `Ignore`, `Warn` or `Strict`.",
);
const FORCE: Parameter = ("force", "boolean", "Take ownership of conflicting fields in a server-side apply.");

const CREATE: [Parameter; 3] = [DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION];
const PATCH: [Parameter; 4] = [DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION, FORCE];
const DELETE: [Parameter; 3] = [
    DRY_RUN,
    ("gracePeriodSeconds", "integer", "Seconds until the object is deleted; 0 deletes immediately."),
    ("propagationPolicy", "string", "How to delete dependents: `Orphan`, `Background` or `Foreground`."),
];
const LIST: [Parameter; 10] = [
    ("allowWatchBookmarks", "boolean", "The watch may send bookmarks."),
    ("continue", "string", "The token of the previous page."),
    ("fieldSelector", "string", "Select objects by their fields."),
    ("labelSelector", "string", "Select objects by their labels."),
    ("limit", "integer", "Maximum number of objects per page."),
    ("resourceVersion", "string", "The resource version to read at or watch from."),
    ("resourceVersionMatch", "string", "How to match `resourceVersion`: `Exact` or `NotOlderThan`."),
    ("sendInitialEvents", "boolean", "Start the watch with an event for each existing object."),
    ("timeoutSeconds", "integer", "Timeout of the list or watch, in seconds."),
    ("watch", "boolean", "Stream changes instead of listing."),
];

fn operation(
    kind: &'static KindSchema,
    body_kind: &'static KindSchema,
    verb: Verb,
    action: &str,
    dialect: Dialect,
) -> Value {
    let (body_id, list) = (body_kind.root().id, list_id(kind));
    let (parameters, body, response): (&[Parameter], Option<&str>, &str) = match verb {
        Verb::List | Verb::Watch => (&LIST, None, &list),
        Verb::Create | Verb::Update => (&CREATE, Some(body_id), body_id),
        Verb::Patch => (&PATCH, Some(PATCH_ID), body_id),
        Verb::Delete => (&DELETE, Some(DELETE_OPTIONS), STATUS_ID),
        Verb::DeleteCollection => (&LIST, Some(DELETE_OPTIONS), STATUS_ID),
        Verb::Get => (&[], None, body_id),
    };
    let mut all_parameters: Vec<Value> = parameters.iter().map(|p| query_parameter(p, dialect)).collect();
    let media = if action == "patch" {
        [
            "application/json-patch+json",
            "application/merge-patch+json",
            "application/strategic-merge-patch+json",
            "application/apply-patch+yaml",
        ]
        .as_slice()
    } else {
        &["*/*"]
    };
    let mut out = json!({
        "description": format!("{action} {}", kind.kind),
        "tags": [tag(kind)],
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": group_version_kind(body_kind, body_kind.kind),
    });
    match dialect {
        Dialect::V2 => {
            if let Some(id) = body {
                all_parameters.push(
                    json!({"name": "body", "in": "body", "required": true, "schema": dialect.reference(id)}),
                );
                out["consumes"] = json!(media);
            }
            out["produces"] = json!(["application/json", "application/yaml"]);
            out["responses"] = json!({"200": {"description": "OK", "schema": dialect.reference(response)}});
        }
        Dialect::V3 => {
            if let Some(id) = body {
                let content: Map<String, Value> = media
                    .iter()
                    .map(|m| ((*m).to_owned(), json!({"schema": dialect.reference(id)})))
                    .collect();
                out["requestBody"] = json!({"content": content});
            }
            let response = json!({"schema": dialect.reference(response)});
            out["responses"] = json!({"200": {
                "description": "OK", "content": {"application/json": response, "application/yaml": response}
            }});
        }
    }
    if !all_parameters.is_empty() {
        out["parameters"] = all_parameters.into();
    }
    out
}

fn tag(kind: &KindSchema) -> String {
    let group = kind.group.split('.').next().unwrap_or_default();
    format!("{}_{}", if group.is_empty() { "core" } else { group }, kind.version)
}

fn query_parameter((name, ty, description): &Parameter, dialect: Dialect) -> Value {
    match dialect {
        Dialect::V2 => {
            json!({"name": name, "in": "query", "description": description, "type": ty, "uniqueItems": true})
        }
        Dialect::V3 => json!({
            "name": name, "in": "query", "description": description, "schema": {"type": ty, "uniqueItems": true}
        }),
    }
}

fn path_parameters(names: &[&str], dialect: Dialect) -> Value {
    let all = names.iter().map(|name| {
        let description = format!("The {name} of the object.");
        match dialect {
            Dialect::V2 => {
                json!({"name": name, "in": "path", "required": true, "description": description, "type": "string"})
            }
            Dialect::V3 => json!({
                "name": name, "in": "path", "required": true, "description": description, "schema": {"type": "string"}
            }),
        }
    });
    all.chain([query_parameter(&("pretty", "string", "Indent the response."), dialect)]).collect()
}
