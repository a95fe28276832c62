//! Tests which pages a list requests. Time is virtual.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use kube::client::Body;
use parking_lot::Mutex;
use prost::Message;
use rstest::rstest;
use service_client::objects::{EndpointsWire, Lenient, PodWire, Read, Watched};
use service_client::protobuf::{ContentType, encode};
use service_client::watch::guard::Guard;
use service_client::watch::stream::{Selectors, WatchEvent, events};
use tokio::time::{sleep, timeout};

const MIB: usize = 1 << 20;
const CHUNK: usize = 64 << 10;
const QUEUE: Duration = Duration::from_secs(5);

#[derive(Message)]
struct List {
    #[prost(message, required, tag = 1)]
    metadata: ListMeta,
    #[prost(bytes = "vec", repeated, tag = 2)]
    items: Vec<Vec<u8>>,
}

#[derive(Message)]
struct ListMeta {
    #[prost(string, tag = 2)]
    resource_version: String,
    #[prost(string, tag = 3)]
    token: String,
}

#[derive(Message)]
struct Object {
    #[prost(message, required, tag = 1)]
    metadata: Name,
    #[prost(bytes = "vec", tag = 900)]
    padding: Vec<u8>,
}

#[derive(Message)]
struct Name {
    #[prost(string, tag = 1)]
    name: String,
}

#[derive(Clone)]
struct Server {
    encoding: ContentType,
    /// The approximate size of each object.
    sizes: Vec<usize>,
    /// The index of an object that cannot be decoded.
    undecodable: Option<usize>,
    /// The wait for the headers of each page.
    wait: Duration,
    /// The indexes of the requests that get a 429.
    throttled: &'static [usize],
    /// A page of more objects gets a 503, as from a gateway that the server is too slow for.
    gateway_limit: usize,
    /// The time that each chunk of a body takes, except the first.
    chunk_time: Duration,
}

/// What the server saw of a request.
#[derive(Debug)]
struct Page {
    limit: usize,
    is_first: bool,
    bytes_read: Arc<AtomicUsize>,
}

impl Server {
    fn new(encoding: ContentType, sizes: Vec<usize>) -> Self {
        let (wait, chunk_time) = Default::default();
        Self {
            encoding,
            sizes,
            undecodable: None,
            wait,
            throttled: &[],
            gateway_limit: usize::MAX,
            chunk_time,
        }
    }

    fn body(&self, start: usize, limit: usize) -> Vec<u8> {
        let end = self.sizes.len().min(start + limit);
        let token = if end < self.sizes.len() { end.to_string() } else { String::new() };
        if self.encoding == ContentType::Protobuf {
            let items = (start..end).map(|index| {
                let object = Object {
                    metadata: Name { name: index.to_string() },
                    padding: vec![0; self.sizes[index]],
                };
                let mut bytes = object.encode_to_vec();
                bytes.truncate(bytes.len() - usize::from(self.undecodable == Some(index)));
                bytes
            });
            let metadata = ListMeta { resource_version: "7".to_owned(), token };
            return encode("v1", "List", &List { metadata, items: items.collect() });
        }
        let items = (start..end).map(|index| {
            let spec = if self.undecodable == Some(index) { "7" } else { "{}" };
            format!(
                r#"{{"metadata":{{"name":"{index}"}},"spec":{spec},"x":"{}"}}"#,
                "x".repeat(self.sizes[index])
            )
        });
        let items = items.collect::<Vec<_>>().join(",");
        format!(r#"{{"metadata":{{"resourceVersion":"7","continue":"{token}"}},"items":[{items}]}}"#).into()
    }

    /// Lists a kind, checks that every object arrives once and in order, and returns the requests.
    async fn list<K: Watched>(self) -> Vec<Page> {
        let (server, pages) = (self.clone(), Arc::new(Mutex::new(Vec::new())));
        let recorded = Arc::clone(&pages);
        let service = tower::service_fn(move |request: Request<Body>| {
            let parameter = |name: &str| {
                request
                    .uri()
                    .query()?
                    .split('&')
                    .find_map(|pair| pair.strip_prefix(name)?.parse::<usize>().ok())
            };
            let (start, limit) = (parameter("continue="), parameter("limit=").unwrap());
            let is_throttled = server.throttled.contains(&recorded.lock().len());
            let bytes_read = Arc::<AtomicUsize>::default();
            recorded.lock().push(Page {
                limit,
                is_first: start.is_none(),
                bytes_read: Arc::clone(&bytes_read),
            });
            let (code, body) = if is_throttled {
                (429, Vec::new())
            } else if limit > server.gateway_limit {
                (503, Vec::new())
            } else {
                (200, server.body(start.unwrap_or(0), limit))
            };
            let (wait, chunk_time) = (server.wait, server.chunk_time);
            let chunks: Vec<Bytes> = body.chunks(CHUNK).map(Bytes::copy_from_slice).collect();
            let frames = stream::iter(chunks).then(move |chunk| {
                let is_first = bytes_read.fetch_add(chunk.len(), SeqCst) == 0;
                async move {
                    if !is_first && !chunk_time.is_zero() {
                        sleep(chunk_time).await;
                    }
                    Ok::<_, io::Error>(Frame::data(chunk))
                }
            });
            async move {
                sleep(wait).await;
                Response::builder().status(code).body(StreamBody::new(frames))
            }
        });
        let (client, guard) = (kube::Client::new(service, "default"), Guard::new(K::KIND, Arc::new(())));
        let mut events = events::<Lenient<K>>(client, guard, Selectors::default());
        let mut seen = 0;
        let list = async {
            loop {
                match events.next().await.unwrap() {
                    WatchEvent::ListBegins => seen = 0,
                    WatchEvent::Seen(object) => {
                        assert_eq!(object.identity().name.as_str(), seen.to_string());
                        assert_eq!(
                            matches!(object.read, Read::Unreadable(_)),
                            self.undecodable == Some(seen)
                        );
                        seen += 1;
                    }
                    _ => return,
                }
            }
        };
        timeout(Duration::from_hours(1), list).await.expect("the list never ends");
        assert_eq!(seen, self.sizes.len());
        std::mem::take(&mut pages.lock())
    }
}

fn limits(pages: &[Page]) -> Vec<usize> {
    pages.iter().map(|page| page.limit).collect()
}

#[rstest]
#[case(ContentType::Protobuf, &[200, 500, 500])]
#[case(ContentType::Json, &[200; 5])]
#[tokio::test(start_paused = true)]
async fn an_idle_server_gets_small_pages(#[case] encoding: ContentType, #[case] expected: &[usize]) {
    assert_eq!(limits(&Server::new(encoding, vec![100; 1000]).list::<PodWire>().await), expected);
}

#[rstest]
#[case::every_page_waits(QUEUE, &[], 2)]
#[case::the_first_page_is_throttled(Duration::ZERO, &[0], 3)]
#[case::a_later_page_is_throttled(Duration::ZERO, &[1, 2], 4)]
#[tokio::test(start_paused = true)]
async fn an_overloaded_server_gets_few_requests(
    #[values(ContentType::Protobuf, ContentType::Json)] encoding: ContentType,
    #[case] wait: Duration,
    #[case] throttled: &'static [usize],
    #[case] requests: usize,
) {
    let pages = Server { wait, throttled, ..Server::new(encoding, vec![100; 5000]) }.list::<PodWire>().await;
    assert_eq!(pages.len(), requests, "{pages:?}");
}

#[tokio::test(start_paused = true)]
async fn pages_stay_small_after_a_large_page_got_a_503() {
    let server =
        Server { wait: QUEUE, gateway_limit: 500, ..Server::new(ContentType::Protobuf, vec![100; 1200]) };
    assert_eq!(limits(&server.list::<PodWire>().await), [200, 10_000, 500, 500]);
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn pages_do_not_grow_on_a_slow_link(
    #[values(ContentType::Protobuf, ContentType::Json)] encoding: ContentType,
) {
    // A page of 200 pods takes 30 s, so a page of 500 would never arrive.
    let chunk_time = Duration::from_secs(2);
    let server =
        Server { wait: QUEUE, throttled: &[1], chunk_time, ..Server::new(encoding, vec![5000; 800]) };
    assert_eq!(limits(&server.list::<PodWire>().await), [200; 5]);
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn pages_stay_small_after_a_large_page_has_timed_out(
    #[values(ContentType::Protobuf, ContentType::Json)] encoding: ContentType,
) {
    // The first page fits into one chunk, so it does not reveal that the link is slow.
    let sizes = [vec![10; 200], vec![2000; 3000]].concat();
    let server = Server { wait: QUEUE, chunk_time: Duration::from_secs(1), ..Server::new(encoding, sizes) };
    let pages = server.list::<PodWire>().await;
    assert!(pages[1].limit > 3000 && pages[2].is_first, "{pages:?}");
    assert!(pages[3..].iter().all(|page| page.limit <= 500 && !page.is_first), "{pages:?}");
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn pages_shrink_after_one_of_the_usual_size_has_timed_out(
    #[values(&[], &[2])] throttled: &'static [usize],
) {
    // A page of 200 of the later pods takes 30 s.
    let sizes = [vec![10; 200], vec![5000; 600]].concat();
    let server =
        Server { throttled, chunk_time: Duration::from_secs(2), ..Server::new(ContentType::Protobuf, sizes) };
    let limits = limits(&server.list::<PodWire>().await);
    assert_eq!((&limits[..2], &limits[2..]), (&[200, 500][..], &vec![200; 4 + throttled.len()][..]));
}

#[rstest]
#[case::protobuf(ContentType::Protobuf, 32 * MIB, QUEUE)]
#[case::json(ContentType::Json, 16 * MIB, QUEUE)]
#[case::idle_server(ContentType::Protobuf, 32 * MIB, Duration::ZERO)]
#[tokio::test(start_paused = true)]
async fn pages_of_large_endpoints_are_bounded_in_bytes(
    #[case] encoding: ContentType,
    #[case] bound: usize,
    #[case] wait: Duration,
    #[values(false, true)] begins_with_small_objects: bool,
) {
    let small_objects = if begins_with_small_objects { 20 } else { 0 };
    let sizes = [vec![100; small_objects], vec![bound / 200; 240]].concat();
    let pages = Server { wait, ..Server::new(encoding, sizes) }.list::<EndpointsWire>().await;
    assert!(pages.iter().all(|page| page.bytes_read.load(SeqCst) <= bound + CHUNK), "{pages:?}");
    assert!(pages.len() <= if begins_with_small_objects { 6 } else { 3 }, "{pages:?}");
}

#[rstest]
#[tokio::test(start_paused = true)]
async fn an_undecodable_object_in_a_large_page_affects_only_itself(
    #[values(ContentType::Protobuf, ContentType::Json)] encoding: ContentType,
) {
    let server = Server { wait: QUEUE, undecodable: Some(1500), ..Server::new(encoding, vec![100; 2000]) };
    let pages = server.list::<PodWire>().await;
    assert!(pages.last().unwrap().limit >= 1800, "{pages:?}");
}
