//! Sends the same changes of ports to the lab and to kube-apiserver. Both must reject a change, or store the same ports.
//!
//! `PORT_SEEDS` selects the seeds. After a difference, the object is deleted from both servers and starts again.

mod clients;
mod manifest;
mod reported;

use std::collections::BTreeMap;

use http::{Method, header::CONTENT_TYPE};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _, seq::SliceRandom as _};
use serde_json::{Value, json};
use service_tests::{
    faults::seeds::seeds_in,
    servers::{
        api_server::{ASSETS, ApiServer, ranges},
        http::{HttpResponse, request},
    },
};

use clients::{Clients, Write};
use manifest::ports;

const BINARY: &str = env!("CARGO_BIN_EXE_control-plane-under-test");
const OBJECTS: u16 = 40;
/// The lowest node port that the servers choose by themselves.
const UPPER_BAND: u64 = 30086;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tool {
    Apply,
    Edit,
    Helm,
    ServerSideApply,
    Replace,
}

const TOOLS: [Tool; 5] = [Tool::Apply, Tool::Edit, Tool::Helm, Tool::ServerSideApply, Tool::Replace];

/// One object: its manifest, and what kube-apiserver and the lab have stored.
struct Object {
    index: u16,
    manifest: Value,
    stored: Option<[Value; 2]>,
}

struct Experiment {
    /// kube-apiserver and the lab.
    servers: [ApiServer; 2],
    clients: Clients,
    counts: BTreeMap<(Tool, &'static str), usize>,
    faults: Vec<String>,
}

impl Experiment {
    async fn run_seed(&mut self, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut objects: Vec<Object> = (0..OBJECTS)
            .map(|index| Object { index, manifest: manifest::new(index, rng), stored: None })
            .collect();
        let mut tools = [TOOLS; 2];
        for round in &mut tools {
            round.shuffle(rng);
        }
        // Each tool first meets the result of another tool, and then its own. `kubectl edit` cannot come first, because it creates nothing.
        let tools =
            tools.into_iter().flatten().flat_map(|tool| [tool; 2]).skip_while(|tool| *tool == Tool::Edit);
        for tool in tools {
            for write in self.change(tool, seed, &mut objects, rng).await {
                let object =
                    objects.iter_mut().find(|object| object.manifest["metadata"]["name"] == write.name);
                let object = object.unwrap();
                if !Box::pin(self.send(tool, seed, &write, object)).await {
                    self.delete(object).await;
                    object.manifest = manifest::new(object.index, rng);
                }
            }
        }
        for object in &mut objects {
            self.delete(object).await;
        }
    }

    /// Changes every object, and returns the tool's requests.
    async fn change(&self, tool: Tool, seed: u64, objects: &mut [Object], rng: &mut StdRng) -> Vec<Write> {
        let mut changed = Vec::new();
        for object in objects.iter_mut() {
            if tool != Tool::Edit {
                object.manifest = manifest::changed(&object.manifest, object.index, rng);
                changed.push(object.manifest.clone());
            } else if let Some([stored, _]) = &object.stored
                && !ports(stored).is_empty()
            {
                let mut edited = manifest::changed(stored, object.index, rng);
                edited["metadata"].as_object_mut().unwrap().remove("managedFields");
                changed.push(edited);
            }
        }
        let direct = |object: &Object| {
            let (collection, name) = self.location(object);
            let manager = ["kubectl", "kubectl", "helm"].choose(rng).unwrap();
            let query = format!("fieldManager={manager}&force={}", rng.random_bool(0.7));
            let (method, path, content_type) = match (tool, &object.stored) {
                (Tool::Replace, None) => (Method::POST, collection, "application/json"),
                (Tool::Replace, _) => (Method::PUT, format!("{collection}/{name}"), "application/json"),
                _ => (Method::PATCH, format!("{collection}/{name}?{query}"), "application/apply-patch+yaml"),
            };
            Write {
                name,
                method,
                path,
                content_type: content_type.to_owned(),
                body: object.manifest.to_string(),
            }
        };
        match tool {
            Tool::Apply => self.clients.apply(&changed).await,
            Tool::Edit => self.clients.edit(&changed).await,
            Tool::Helm => self.clients.upgrade(&format!("seed-{seed}"), &changed).await,
            Tool::ServerSideApply | Tool::Replace => objects.iter().map(direct).collect(),
        }
    }

    /// Sends a request to both servers and judges the responses. Returns whether the servers still agree.
    async fn send(&mut self, tool: Tool, seed: u64, write: &Write, object: &mut Object) -> bool {
        let old = object.stored.clone().unwrap_or_default();
        // The servers chose different node ports, so the lab's request must refer to the lab's.
        let mut lab_body: Value = serde_json::from_str(&write.body).unwrap();
        for port in lab_body.pointer_mut("/spec/ports").and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(at) = position_of_node_port(&old[0], port) {
                port["nodePort"] = ports(&old[1])[at]["nodePort"].clone();
            }
        }
        let send = async |server: &ApiServer, body: String| {
            let mut request = request(write.method.as_str(), &write.path, body.into()).unwrap();
            request.headers_mut().insert(CONTENT_TYPE, write.content_type.parse().unwrap());
            server.client.send(request).await.unwrap()
        };
        let (real, lab) = tokio::join!(
            send(&self.servers[0], write.body.clone()),
            send(&self.servers[1], lab_body.to_string())
        );
        let verdict = judge(&old, &real, &lab);
        if let Err(fault) = verdict {
            let describe = |response: &HttpResponse| {
                let body = response.json();
                format!(
                    "{} {} {} {:?}",
                    response.code,
                    json!(ports(&body)),
                    body["message"],
                    response.warnings()
                )
            };
            let (stored, real, lab) = (json!(ports(&old[0])), describe(&real), describe(&lab));
            self.faults.push(format!(
                "seed {seed}, {tool:?}: {fault}\nstored: {stored}\n{}: {}\nkube-apiserver: {real}\nlab: {lab}\n",
                write.path, write.body
            ));
        }
        if object.stored.is_some() {
            *self.counts.entry((tool, verdict.unwrap_or_else(|fault| fault))).or_default() += 1;
        }
        if verdict.is_ok() && real.code < 300 {
            object.stored = Some([real.json(), lab.json()]);
        }
        verdict.is_ok()
    }

    async fn delete(&self, object: &mut Object) {
        let (collection, name) = self.location(object);
        for server in &self.servers {
            let (code, _) =
                server.client.call("DELETE", &format!("{collection}/{name}"), &Value::Null).await.unwrap();
            std::assert_matches!(code, 200 | 404);
        }
        object.stored = None;
    }

    /// Returns the path of an object's collection, and its name.
    fn location(&self, object: &Object) -> (String, String) {
        let (group, resource) =
            if object.manifest["kind"] == "Service" { ("", "services") } else { ("apps/v1", "deployments") };
        (self.servers[0].path(group, resource), format!("o{}", object.index))
    }
}

/// If `port` has a node port that a server chose, returns the position of the first port of `object` with that node port.
fn position_of_node_port(object: &Value, port: &Value) -> Option<usize> {
    let chosen = port["nodePort"].as_u64().filter(|number| *number >= UPPER_BAND)?;
    ports(object).iter().position(|other| other["nodePort"] == chosen)
}

/// Returns the ports after an accepted request, with each chosen node port replaced by whether it was kept, and from which port.
fn result(old: &Value, response: &HttpResponse) -> Option<Vec<Value>> {
    let new = response.json();
    let comparable = |port: &Value| {
        let mut comparable = port.clone();
        if let Some(at) = position_of_node_port(&new, port) {
            comparable["nodePort"] =
                position_of_node_port(old, port).map_or(json!({"new": at}), |at| json!({"kept": at}));
        }
        comparable
    };
    (response.code < 300).then(|| ports(&new).iter().map(comparable).collect())
}

/// Returns the kind of outcome, or the lab's fault.
fn judge(old: &[Value; 2], real: &HttpResponse, lab: &HttpResponse) -> Result<&'static str, &'static str> {
    // Under the rows L2, L3 and L19, the lab responds with 422 instead of 500.
    if real.code != lab.code && (real.code, lab.code) != (500, 422) {
        return Err("other status code");
    }
    match (result(&old[0], real), result(&old[1], lab)) {
        (theirs, ours) if theirs != ours => Err("other ports"),
        (Some(_), _) => Ok("stored"),
        (None, _) => Ok("rejected"),
    }
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS, kubectl and helm"]
async fn the_lab_stores_the_same_ports_as_kube_apiserver() {
    let real = ApiServer::real(service_tests::require::variable(ASSETS).into(), &ranges()).await.unwrap();
    let lab = ApiServer::lab(BINARY, &["--controllers", "none"]).await.unwrap();
    lab.send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": real.namespace}})).await.unwrap();
    let clients = Clients::start(&real).await;
    let mut experiment =
        Experiment { servers: [real, lab], clients, counts: BTreeMap::new(), faults: Vec::new() };
    for seed in seeds_in("PORT_SEEDS", 1) {
        experiment.run_seed(seed).await;
    }
    let Experiment { servers, counts, faults, .. } = experiment;
    let total: usize = counts.values().sum();
    println!("{total} changes: {counts:?}");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(total >= 500 && TOOLS.iter().all(|tool| counts.contains_key(&(*tool, "stored"))));
    for server in servers {
        server.stop().await.unwrap();
    }
}
