//! Estimates how many bytes a request reads and writes. The estimate decides which thread handles the request (see
//! [`super::heavy`]), and never affects the response.

use bytes::Bytes;
use http::Method;
use http::header::{ACCEPT, USER_AGENT};
use http::request::Parts;

use crate::patch::PatchForm;
use crate::registry::verbs::Api;

use super::body::{self, PatchKind};
use super::negotiate::{Format, PathKind, negotiate};
use super::params::Query;
use super::path;
use super::resources::header;

/// Estimates the cost of a request in bytes, from its body, the object that it reads or changes, and the objects that it scans.
pub(crate) fn of(api: &Api, parts: &Parts, body: &Bytes) -> usize {
    let registry = &api.registry;
    let Some((target, _)) = path::resolve(registry, parts.uri.path()) else { return body.len() };
    let id = registry.stored(target.id);
    if !target.name.is_empty() {
        let stored = api
            .store
            .read(|view| view.get(id, &target.namespace, &target.name).map_or(0, |stored| stored.body.len()));
        // The `copy` operations of a JSON patch can make the result larger than the object and the patch together.
        let is_json_patch =
            matches!(body::patch_kind(&parts.headers), Ok(PatchKind::Change(PatchForm::Json)));
        let factor = if is_json_patch && parts.method == Method::PATCH { JSON_PATCH_GROWTH } else { 1 };
        return body.len() * factor + if parts.method == Method::GET { stored / 4 } else { stored };
    }
    let stats = api.store.read(|view| view.stats(id));
    let query = parts.uri.query().unwrap_or_default();
    // Each object is compared with each selector term, and a term has about 16 bytes.
    let selector_cost = if query.len() > LONG_QUERY { stats.objects * query.len() / 16 } else { 0 };
    let loads_all_bodies =
        parts.method == Method::DELETE || reads_objects(query) || is_unstreamed(parts, query);
    let scan_cost = match parts.method {
        Method::GET if may_request_old_revision(query) => stats.objects * REVISION_COST,
        Method::GET => stats.objects * SCAN_COST,
        _ => 0,
    };
    body.len() + selector_cost + scan_cost + if loads_all_bodies { stats.object_bytes } else { 0 }
}

/// A query longer than this many bytes may contain an expensive selector.
const LONG_QUERY: usize = 512;
/// The cost of scanning one object of a collection, expressed as a number of bytes.
const SCAN_COST: usize = 8;
/// The cost of reconstructing one object of a collection at an older revision, expressed as a number of bytes.
const REVISION_COST: usize = 64;
/// A JSON patch is assumed to add up to this many times its own size to the object.
const JSON_PATCH_GROWTH: usize = 32;

/// Whether the field selector needs the objects' bodies. A selector on the name or the namespace does not need them.
fn reads_objects(query: &str) -> bool {
    query.contains("fieldSelector=") && !query.contains("fieldSelector=metadata.name")
}

/// Whether the query may request an older revision of the collection.
fn may_request_old_revision(query: &str) -> bool {
    query.contains("continue=") || query.contains("resourceVersion=")
}

/// Whether the list is built in one piece, as is the case for YAML and for pretty-printed JSON. Other lists are streamed.
fn is_unstreamed(parts: &Parts, query: &str) -> bool {
    let query = Query::parse(query);
    let rendering = negotiate(
        header(&parts.headers, ACCEPT),
        query.flag("pretty"),
        header(&parts.headers, USER_AGENT).unwrap_or_default(),
        PathKind::Resource,
    );
    rendering.is_ok_and(|rendering| rendering.pretty || rendering.format != Format::Json)
}

#[cfg(test)]
mod tests {
    use http::Request;
    use rstest::rstest;
    use serde_json::json;

    use super::*;
    use crate::http::heavy::MAX_LIGHT_BYTES;
    use crate::registry::testing::lab;

    fn estimate_weight(method: &str, path: &str, body: usize) -> usize {
        let lab = lab(&["10.96.0.0/16"]);
        let api = Api { registry: lab.registry, store: lab.store };
        let id = api.registry.id("", "configmaps").unwrap();
        for at in 0..600 {
            let metadata = json!({"namespace": "default", "name": format!("c{at}")});
            let object = json!({"metadata": metadata, "data": {"a": "x".repeat(100)}});
            api.store.write(|tx| tx.put(id, object)).unwrap();
        }
        let parts = Request::builder().method(method).uri(path).body(()).unwrap().into_parts().0;
        of(&api, &parts, &Bytes::from(vec![b' '; body]))
    }

    const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

    #[rstest]
    #[case::large_body("POST", CONFIG_MAPS, 100_000, true)]
    #[case::small_body("POST", CONFIG_MAPS, 1000, false)]
    #[case::a_review("POST", REVIEWS, 100_000, true)]
    #[case::options_of_a_delete("DELETE", "/api/v1/namespaces/default/configmaps/c1", 100_000, true)]
    #[case::an_eviction("POST", "/api/v1/namespaces/default/pods/p/eviction", 100_000, true)]
    #[case::unserved_resource("POST", "/apis/example.com/v1/things", 100_000, true)]
    #[case::a_list("GET", CONFIG_MAPS, 0, false)]
    #[case::by_name("GET", "/api/v1/namespaces/default/configmaps?fieldSelector=metadata.name=c1", 0, false)]
    #[case::by_another_field("GET", "/api/v1/namespaces/default/configmaps?fieldSelector=a=b", 0, true)]
    #[case::old_revision("GET", "/api/v1/namespaces/default/configmaps?resourceVersion=2&limit=5", 0, true)]
    #[case::delete_collection("DELETE", CONFIG_MAPS, 0, true)]
    fn requests_are_classified_as_heavy_or_light(
        #[case] method: &str,
        #[case] path: &str,
        #[case] body: usize,
        #[case] heavy: bool,
    ) {
        let weight = estimate_weight(method, path, body);
        assert_eq!(weight > MAX_LIGHT_BYTES, heavy, "{weight}");
    }
}
