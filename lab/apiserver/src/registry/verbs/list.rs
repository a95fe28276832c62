//! Reading collections: at the latest revision or at an older revision, whole or in pages.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use service_api::status;

use crate::decode::{self, scan};
use crate::registry::error::ApiError;
use crate::registry::selectors::Selection;
use crate::registry::{Store, Target};
use crate::store::{ResourceId, Stored};

use super::Api;

const TOO_OLD_TOKEN: &str = "The provided continue parameter is too old to display a consistent list result. You can \
     start a new list without the continue parameter, or use the continue token in this response to retrieve the \
     remainder of the results. Continuing with the provided token results in an inconsistent list - objects that \
     were created, modified, or deleted between the time the first chunk was returned and now may show up in the list.";
const TOO_OLD_EXACT: &str = "The resourceVersion for the provided list is too old.";

/// The revision at which a collection is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListAt {
    /// The latest revision.
    Latest,
    /// The latest revision, which must not be older than the given revision.
    NotOlderThan(u64),
    /// Exactly this revision.
    Exactly(u64),
}

/// A request for one page of a collection.
#[derive(Clone, Debug)]
pub(crate) struct PageRequest<'a> {
    /// The revision to read at.
    pub(crate) at: ListAt,
    /// The maximum number of objects, where 0 means unlimited.
    pub(crate) limit: usize,
    /// The token from the previous page. It is empty for the first page.
    pub(crate) continue_token: &'a str,
    /// The label and field selectors.
    pub(crate) selection: &'a Selection,
}

/// One page of a collection.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The revision at which the page was read.
    pub(crate) revision: u64,
    /// The objects, in order of namespace and name.
    pub(crate) objects: Vec<Arc<Stored>>,
    /// The token of the next page, if there is one.
    pub(crate) continue_token: Option<String>,
    /// The number of objects after this page, if that number is known.
    pub(crate) remaining: Option<u64>,
}

/// The version of the continue token's format.
const VERSION: &str = "meta.k8s.io/v1";

/// A continue token, which marks where the next page starts. Clients must treat it as opaque.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Token {
    v: String,
    /// The revision of the list. A negative number selects the latest revision.
    rv: i64,
    /// `namespace/name` of the last object of the previous page, followed by a NUL.
    start: String,
}

impl Token {
    fn new(revision: i64, after: &Stored) -> Self {
        let start = format!("{}/{}\0", after.namespace, after.name);
        Self { v: VERSION.to_owned(), rv: revision, start }
    }

    fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    fn decode(text: &str) -> Result<Self, ApiError> {
        let invalid = |detail: &str| {
            ApiError::bad_request(format!("invalid continue token: continue key is not valid: {detail}"))
        };
        let bytes =
            URL_SAFE_NO_PAD.decode(text).map_err(|error| invalid(&decode::base64_error(&error, text)))?;
        scan::check(&bytes).map_err(|error| invalid(&error.to_string()))?;
        let token: Self = serde_json::from_slice(&bytes).map_err(|error| invalid(&error.to_string()))?;
        if token.v != VERSION {
            return Err(invalid(&format!("server does not recognize this encoded version {}", token.v)));
        }
        if token.rv == 0 {
            return Err(invalid(&format!("incorrect encoded start resourceVersion (version {VERSION})")));
        }
        if token.start.is_empty() {
            return Err(invalid(&format!("encoded start key empty (version {VERSION})")));
        }
        if token.key().is_none() {
            return Err(invalid(&token.start));
        }
        Ok(token)
    }

    /// Returns the key of the last object of the previous page.
    fn key(&self) -> Option<(&str, &str)> {
        self.start.trim_end_matches('\0').split_once('/')
    }
}

/// Checks that a continue token is well-formed.
///
/// # Errors
/// 400 with upstream's message.
pub(crate) fn check_token(text: &str) -> Result<(), ApiError> {
    Token::decode(text).map(|_| ())
}

/// Reads a page of a collection.
///
/// # Errors
/// 410 if the requested revision is too old, 504 if it is in the future, and 400 for an invalid token.
pub(crate) fn list(api: &Api, target: &Target, request: &PageRequest<'_>) -> Result<Page, ApiError> {
    if request.continue_token.is_empty() {
        return read(api, target, request, request.at, None);
    }
    let token = Token::decode(request.continue_token)?;
    let at = u64::try_from(token.rv).map_or(ListAt::Latest, ListAt::Exactly);
    read(api, target, request, at, token.key()).map_err(|error| match (error.code(), token.key()) {
        (410, Some((namespace, name))) => expired_token(namespace, name),
        _ => error,
    })
}

/// Returns a 410 with a token that continues at the latest revision.
fn expired_token(namespace: &str, name: &str) -> ApiError {
    let token = Token { v: VERSION.to_owned(), rv: -1, start: format!("{namespace}/{name}\0") };
    let mut status = status::gone(TOO_OLD_TOKEN);
    status.metadata.continue_ = Some(token.encode());
    status.into()
}

fn read(
    api: &Api,
    target: &Target,
    request: &PageRequest<'_>,
    at: ListAt,
    after: Option<(&str, &str)>,
) -> Result<Page, ApiError> {
    let info = api.info(target);
    let (selection, limit) = (request.selection, request.limit);
    let exact_name = selection.single_name().filter(|_| info.namespaced() != target.namespace.is_empty());
    let is_selected = |stored: &Arc<Stored>| selection.is_everything() || selection.matches(info, stored);
    let page_size = if limit == 0 { usize::MAX } else { limit };
    let namespace_scope = target.namespace_filter();
    // The remaining objects are counted only without a selector. With a selector, it is enough to know whether any object follows. A
    // selector for a single name has no next page.
    let max_remaining = match (exact_name, selection.is_everything()) {
        (Some(_), _) => 0,
        (None, true) => usize::MAX,
        (None, false) => 1,
    };
    let (revision, mut objects, mut remaining) = api.store.read(|view| {
        let revision = view.revision();
        if let Some(name) = exact_name.filter(|_| after.is_none() && at == ListAt::Latest) {
            let found = view.get(target.id, &target.namespace, name).cloned();
            return (revision, found.into_iter().collect::<Vec<_>>(), 0);
        }
        let mut all = view.list(target.id, namespace_scope, after);
        if selection.is_everything() {
            let objects: Vec<_> = all.by_ref().take(page_size).cloned().collect();
            return (revision, objects, all.count());
        }
        (revision, all.cloned().collect(), 0)
    });
    if !selection.is_everything() {
        // This runs outside the store's read lock, because a selector may have thousands of terms.
        (objects, remaining) = select(objects.into_iter(), is_selected, page_size, max_remaining);
    }
    let requested_revision = match at {
        ListAt::Latest => revision,
        ListAt::NotOlderThan(requested_revision) | ListAt::Exactly(requested_revision) => requested_revision,
    };
    if requested_revision > revision {
        return Err(status::too_large_resource_version(requested_revision, revision).into());
    }
    if let ListAt::Exactly(requested_revision) = at
        && requested_revision < revision
    {
        // The older state is rebuilt by undoing the later changes. Read the current objects first and the change log second, so that
        // the log includes every change that the objects reflect.
        let current =
            api.store.read(|view| view.list(target.id, namespace_scope, None).cloned().collect::<Vec<_>>());
        let before = versions_at(&api.store, target.id, requested_revision)
            .map_err(|_| ApiError::from(status::gone(TOO_OLD_EXACT)))?;
        if before.is_empty() {
            // Only other resources have changed since that revision.
            return Ok(page(requested_revision, objects, remaining, selection));
        }
        let old_objects = undo_changes(current, target, before);
        let is_after_token = |stored: &Arc<Stored>| after.is_none_or(|after| is_after(stored, after));
        (objects, remaining) =
            select(old_objects.into_iter().filter(is_after_token), is_selected, page_size, max_remaining);
        return Ok(page(requested_revision, objects, remaining, selection));
    }
    Ok(page(revision, objects, remaining, selection))
}

/// Returns the first `page_size` matching objects, and the number of objects after them. That number includes objects that do not match,
/// and is capped at `max_remaining`.
fn select(
    mut all: impl Iterator<Item = Arc<Stored>>,
    is_selected: impl Fn(&Arc<Stored>) -> bool,
    page_size: usize,
    max_remaining: usize,
) -> (Vec<Arc<Stored>>, usize) {
    let objects = all.by_ref().filter(is_selected).take(page_size).collect();
    (objects, all.take(max_remaining).count())
}

/// Builds a page, with a continue token if any objects follow. The following objects have not been matched against the selectors yet,
/// so the last page may be empty.
fn page(revision: u64, objects: Vec<Arc<Stored>>, remaining: usize, selection: &Selection) -> Page {
    let mut out = Page { revision, ..Page::default() };
    if remaining > 0 {
        let rv = i64::try_from(revision).unwrap_or(i64::MAX);
        out.continue_token = objects.last().map(|last| Token::new(rv, last).encode());
        out.remaining = selection.is_everything().then_some(remaining as u64);
    }
    out.objects = objects;
    out
}

/// Whether the object sorts after the key in a list.
fn is_after(stored: &Stored, (namespace, name): (&str, &str)) -> bool {
    let key = |namespace: &str, name: &str| [namespace.as_bytes(), b"/", name.as_bytes()].concat();
    key(&stored.namespace, &stored.name) > key(namespace, name)
}

/// Reconstructs an earlier state of the collection by undoing the later changes.
fn undo_changes(current: Vec<Arc<Stored>>, target: &Target, mut before: EarlierVersions) -> Vec<Arc<Stored>> {
    let in_scope = |stored: &Stored| target.namespace.is_empty() || *stored.namespace == *target.namespace;
    let mut objects: Vec<Arc<Stored>> = Vec::with_capacity(current.len());
    for stored in current {
        let key = (Arc::clone(&stored.namespace), Arc::clone(&stored.name));
        match before.remove(&key) {
            None => objects.push(stored),
            Some(previous) => objects.extend(previous),
        }
    }
    objects.extend(before.into_values().flatten().filter(|stored| in_scope(stored)));
    objects.sort_by_cached_key(|stored| [stored.namespace.as_bytes(), b"/", stored.name.as_bytes()].concat());
    objects
}

/// The earlier version of each changed object, by namespace and name. It is `None` if the object did not exist yet.
type EarlierVersions = HashMap<(Arc<str>, Arc<str>), Option<Arc<Stored>>>;

/// Finds the objects that have changed since `revision`, and returns each as it was at that revision.
fn versions_at(
    store: &Store,
    resource: ResourceId,
    revision: u64,
) -> Result<EarlierVersions, crate::store::Gone> {
    let mut watch = store.watch(resource, revision)?;
    let mut out = HashMap::new();
    loop {
        let events = watch.poll()?;
        if events.is_empty() {
            return Ok(out);
        }
        for event in events {
            let key = (Arc::clone(&event.object.namespace), Arc::clone(&event.object.name));
            out.entry(key).or_insert_with(|| event.previous.clone());
        }
    }
}
