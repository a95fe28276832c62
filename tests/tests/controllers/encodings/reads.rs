//! Checks that JSON and protobuf deliver the same sequence of objects to every cache.

use std::{sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _};
use http::Request;
use serde_json::{Value, json};
use service_client::{
    objects::{self, Lenient, Read, Watched},
    protobuf::{self, ContentType},
    watch::{
        guard::Guard,
        stream::{Selectors, WatchEvent, events},
    },
};
use service_proxy::objects as proxy;
use service_tests::servers::api_server::ApiServer;

use super::{ENCODINGS, client, samples, server};

/// Asserts that the JSON watch and the protobuf watch yield equal events, up to the first event for which `is_last` returns true.
/// Returns the number of objects seen.
async fn assert_same_events<K: Watched>(
    streams: &mut (impl Stream<Item = (WatchEvent<Lenient<K>>, WatchEvent<Lenient<K>>)> + Unpin),
    is_last: impl Fn(&WatchEvent<Lenient<K>>) -> bool,
) -> usize {
    let mut objects = 0;
    loop {
        let (json, protobuf) =
            tokio::time::timeout(Duration::from_mins(2), streams.next()).await.unwrap().unwrap();
        assert_eq!(format!("{json:?}"), format!("{protobuf:?}"));
        if let WatchEvent::Seen(object) = &json {
            assert!(!matches!(object.read, Read::Unreadable(_)), "{object:?}");
            objects += 1;
        }
        if is_last(&json) {
            return objects;
        }
    }
}

/// Creates, updates, lists and deletes the sample objects of `K`, and compares the events in both encodings.
async fn compare<K: Watched>(server: &ApiServer) {
    let clients = [client(server, ENCODINGS[0]).await, client(server, ENCODINGS[1]).await];
    let start_watches = || {
        let [json, protobuf] = clients.each_ref().map(|(client, _)| {
            let guard = Guard::new(K::KIND, Arc::new(()));
            // Exclude the objects named `kubernetes`, because the server may update them at any time.
            let fields = Some("metadata.name!=kubernetes".to_owned());
            events::<Lenient<K>>(client.clone(), guard, Selectors { labels: None, fields })
        });
        json.zip(protobuf)
    };
    let listed = |event: &WatchEvent<_>| matches!(event, WatchEvent::ListEnds);
    let (mut watches, samples) = (start_watches(), samples(K::KIND));
    let before = assert_same_events(&mut watches, listed).await;
    for (collection, path, object) in &samples {
        server.send("POST", collection, object).await.unwrap();
        if let Some(status) = object.get("status") {
            server.send("PATCH", &format!("{path}/status"), &json!({"status": status})).await.unwrap();
        }
    }
    assert_eq!(assert_same_events(&mut start_watches(), listed).await, before + samples.len());
    for (_, path, object) in &samples {
        server.send("DELETE", &format!("{path}?gracePeriodSeconds=0"), &Value::Null).await.unwrap();
        if object["metadata"]["finalizers"].is_array() {
            server.send("PATCH", path, &json!({"metadata": {"finalizers": null}})).await.unwrap();
        }
        assert_same_events(&mut watches, |event| matches!(event, WatchEvent::Gone(_))).await;
    }
    for ((_, responses), encoding) in clients.iter().zip(ENCODINGS) {
        assert_eq!(responses.lock()[0], encoding, "{}", K::KIND.name());
    }
    assert!(!clients[0].1.lock().contains(&ContentType::Protobuf));
}

/// Creates an Endpoints object with invalid UTF-8 in an annotation. Only a protobuf client can store such an annotation.
async fn create_with_invalid_utf8(server: &ApiServer) {
    let mut object = objects::EndpointsWire::default();
    "binary".clone_into(&mut object.metadata.name);
    object.metadata.annotations.push(objects::Pair("k".to_owned(), "~~~~~~".to_owned()));
    let mut body = protobuf::encode("v1", "Endpoints", &object);
    let value = body.iter().position(|byte| *byte == b'~').unwrap();
    body[value..][..6].copy_from_slice(b"a\xf0\x9f\x98b\xff");
    let request = Request::post("/api/v1/namespaces/default/endpoints")
        .header("content-type", ContentType::Protobuf.as_str())
        .body(body.into());
    assert_eq!(server.client.send(request.unwrap()).await.unwrap().code, 201);
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn lists_and_watches_agree() {
    let server = server().await;
    create_with_invalid_utf8(&server).await;
    compare::<objects::IpAddressWire>(&server).await;
    compare::<objects::PodWire>(&server).await;
    compare::<objects::NodeWire>(&server).await;
    compare::<objects::ServiceWire>(&server).await;
    compare::<objects::SliceWire>(&server).await;
    compare::<objects::EndpointsWire>(&server).await;
    compare::<proxy::ServiceWire>(&server).await;
    compare::<proxy::SliceWire>(&server).await;
    compare::<proxy::ServiceCidrWire>(&server).await;
}

#[tokio::test]
#[ignore = "needs KUBEBUILDER_ASSETS"]
async fn an_object_with_invalid_utf8_is_not_lost() {
    let server = server().await;
    let mut object = objects::EndpointsWire::default();
    "binary".clone_into(&mut object.metadata.name);
    let owner = json!({"apiVersion": "v1", "kind": "K", "name": "~", "uid": "u"});
    object.metadata.owner_references.push(serde_json::from_value(owner).unwrap());
    let body = protobuf::encode("v1", "Endpoints", &object)
        .into_iter()
        .map(|byte| if byte == b'~' { 0xff } else { byte });
    let request = Request::post("/api/v1/namespaces/default/endpoints")
        .header("content-type", ContentType::Protobuf.as_str())
        .body(body.collect());
    assert_eq!(server.client.send(request.unwrap()).await.unwrap().code, 201);

    let (client, _) = client(&server, ContentType::Protobuf).await;
    let guard = Guard::new(objects::EndpointsWire::KIND, Arc::new(()));
    let mut listed = events::<Lenient<objects::EndpointsWire>>(client, guard, Selectors::default())
        .filter(|event| std::future::ready(!matches!(event, WatchEvent::ListBegins)));
    let first = listed.next().await;
    let Some(WatchEvent::Seen(Lenient { read: Read::Whole(found), .. })) = &first else {
        panic!("{first:?}")
    };
    assert_eq!(found.metadata.owner_references[0].name, "\u{fffd}");
}
