//! Handles resource requests: maps the method, path, query and body to a verb, and converts the verb's result into a response.
//!
//! This module decides the order in which the parts of a request are validated. The registry implements the verbs.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::header::{ACCEPT, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, Method, Response, StatusCode};
use jiff::Timestamp;
use serde_json::Value;
use service_api::status;
use tokio_util::sync::CancellationToken;

use crate::decode::{self, Decoded};
use crate::managed_fields::{UpdateContext, track_update};
use crate::patch::apply::{ApplyContext, apply};
use crate::patch::{PatchForm, patch};
use crate::registry::Target;
use crate::registry::error::ApiError;
use crate::registry::object::{meta, queried_version};
use crate::registry::options::{DeleteOptions, WriteOptions};
use crate::registry::resource_info::{Representation, ResourceInfo, Review, Verb};
use crate::registry::selectors::Selection;
use crate::registry::strategy::Subresource;
use crate::registry::verbs::{
    self, Api, Computed, ListAt, Page, PageRequest, ResponseBody, Rules, SuccessCode, WriteOutcome,
};

use crate::schema::{self, KindSchema};

use super::auth::Token;
use super::body::{self, PatchKind};
use super::caller::Caller;
use super::delete_options::RawDeleteOptions;
use super::lost_ports;
use super::negotiate::{PathKind, Rendering, Shape, negotiate};
use super::params::{ListOptions, Query, WriteVerb, write_options};
use super::respond::{self, RenderOptions};
use super::reviews::{self, ReviewContext};
use super::table::Include;
use super::{path, unserved, warning, watch};

/// The state that all requests to a server share.
#[derive(Clone)]
pub(crate) struct ServerState {
    /// The registry and the store.
    pub(crate) api: Arc<Api>,
    /// Cancelled when the server shuts down, to close the watches.
    pub(crate) closing: CancellationToken,
    /// The bearer token.
    pub(crate) token: Token,
}

/// Returns the value of a header if it is present and valid text.
pub(crate) fn header(headers: &HeaderMap, name: http::header::HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// The attributes of a request, for metrics.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestInfo {
    /// The verb in upstream's terms (`LIST`, `WATCH`, `APPLY`, ...).
    pub(crate) verb: &'static str,
    /// The resource's index in the registry.
    pub(crate) resource: Option<crate::store::ResourceId>,
    /// The name of the subresource. It is empty if the request addresses no subresource.
    pub(crate) subresource: &'static str,
    /// Whether the request changes the store if it succeeds.
    pub(super) is_write: bool,
}

/// Handles a request under `/api/v1` or `/apis/{group}/{version}`, and writes its attributes to `request_info` for the metrics.
///
/// # Errors
/// Every error is a Status to send to the client.
pub(crate) fn serve(
    shared: &ServerState,
    parts: &Parts,
    body: Result<Bytes, ApiError>,
    request_info: &mut RequestInfo,
) -> Result<Response<Body>, ApiError> {
    let registry = &shared.api.registry;
    let Some((mut target, is_watch_path)) = path::resolve(registry, parts.uri.path()) else {
        let parsed_path = path::parse(parts.uri.path()).unwrap_or_default();
        return Err(unserved::unserved_error(registry, &parts.method, &parsed_path));
    };
    let query = Query::parse(parts.uri.query().unwrap_or_default());
    let storage = registry.custom.storage(target.id);
    let custom =
        storage.and_then(|_| registry.custom.version(target.id, &path::parse(parts.uri.path())?.version));
    let info = custom.map_or_else(|| registry.info(target.id), |served| &served.info);
    let form = target.sub.map_or(info.view_of.map(|(_, _, form)| form), |sub| sub.form);
    let schema = form
        .and_then(|form| schema::find(form.kind.0, form.kind.1, form.kind.2))
        .or(custom.map(|served| served.schema))
        .unwrap_or_else(|| registry.schema(target.id));
    request_info.resource = Some(target.id);
    target.id = registry.stored(target.id);
    request_info.subresource = target.sub_name().unwrap_or_default();
    let wants_watch = target.name.is_empty() && query.flag("watch").unwrap_or(false);
    let verb = verb_of(&parts.method, &target, info, is_watch_path || wants_watch)?;
    request_info.verb = verb.name();
    request_info.is_write =
        parts.method != Method::GET && info.review.is_none() && query.text("dryRun").is_empty();
    let rendering = negotiate(
        header(&parts.headers, ACCEPT),
        query.flag("pretty"),
        header(&parts.headers, USER_AGENT).unwrap_or_default(),
        PathKind::Resource,
    )?;
    let now = Timestamp::now();
    let storage_version = storage.map(|served| served.schema.api_version);
    let request =
        Request { shared, parts, query, target, info, form, schema, storage_version, rendering, now };
    match verb {
        Verb::Get => request.get(),
        Verb::List => request.list(),
        Verb::Watch => request.watch(),
        Verb::Create => request.create(&body?),
        Verb::Update => request.update(&body?),
        Verb::Patch => request.patch(body, request_info),
        Verb::Delete => request.delete(&body?),
        Verb::DeleteCollection => request.delete_collection(&body?),
    }
}

/// Maps the HTTP method to a verb that the target supports.
fn verb_of(method: &Method, target: &Target, info: &ResourceInfo, watch: bool) -> Result<Verb, ApiError> {
    let collection = target.name.is_empty();
    let verb = match *method {
        Method::GET if watch && target.sub.is_none() => Some(Verb::Watch),
        Method::GET if collection => Some(Verb::List),
        Method::GET => Some(Verb::Get),
        Method::POST if collection || target.sub.is_some() => Some(Verb::Create),
        Method::PUT if !collection => Some(Verb::Update),
        Method::PATCH if !collection => Some(Verb::Patch),
        Method::DELETE if collection => Some(Verb::DeleteCollection),
        Method::DELETE if target.sub.is_none() => Some(Verb::Delete),
        _ => None,
    };
    let all_namespaces = collection && info.namespaced() && target.namespace.is_empty();
    let allowed = verb.filter(|verb| match target.sub {
        Some(sub) => sub.verbs.contains(verb),
        None => {
            info.verbs.contains(verb)
                && !(all_namespaces && matches!(verb, Verb::Create | Verb::DeleteCollection))
        }
    });
    allowed.ok_or_else(|| status::method_not_allowed().into())
}

struct Request<'a> {
    shared: &'a ServerState,
    parts: &'a Parts,
    query: Query<'a>,
    target: Target,
    info: &'a ResourceInfo,
    /// The representation that clients read and write at this path, if it differs from the stored representation.
    form: Option<&'static Representation>,
    /// The schema of the request body.
    schema: &'static KindSchema,
    /// The `apiVersion` in which a custom resource is stored. The versions of a custom resource differ only in their `apiVersion`.
    storage_version: Option<&'static str>,
    rendering: Rendering,
    now: Timestamp,
}

impl Request<'_> {
    fn api(&self) -> &Api {
        &self.shared.api
    }

    fn user_agent(&self) -> &str {
        header(&self.parts.headers, USER_AGENT).unwrap_or_default()
    }

    fn render_options(&self) -> Result<RenderOptions, ApiError> {
        let include = match self.rendering.shape {
            Shape::Table => Include::parse(self.query.text("includeObject"))?,
            _ => Include::default(),
        };
        Ok(RenderOptions {
            rendering: self.rendering,
            include,
            now: self.now,
            show: self.form.map(|form| form.show),
            api_version: self.storage_version.map(|_| self.schema.api_version),
        })
    }

    fn object_response(&self, response: &ResponseBody, code: StatusCode) -> Result<Response<Body>, ApiError> {
        if self.rendering.shape == Shape::MetadataList && !matches!(response, ResponseBody::Status(_)) {
            let what = "PartialObjectMetadataList, but the requested object is not a list";
            return Err(status::other_shape(what, self.info.group, self.info.kind).into());
        }
        Ok(respond::single(self.info, response, code, self.render_options()?))
    }

    fn list_response(&self, page: Page) -> Result<Response<Body>, ApiError> {
        if self.rendering.shape == Shape::Metadata {
            let what = "PartialObjectMetadata, but the requested object is a list";
            let kind = format!("{}List", self.info.kind);
            return Err(status::other_shape(what, self.info.group, &kind).into());
        }
        Ok(respond::list(self.info, self.api().registry.prefix(self.target.id), page, self.render_options()?))
    }

    fn respond(&self, outcome: &WriteOutcome) -> Result<Response<Body>, ApiError> {
        let code = match outcome.code {
            SuccessCode::Ok => StatusCode::OK,
            SuccessCode::Created => StatusCode::CREATED,
            SuccessCode::Accepted => StatusCode::ACCEPTED,
        };
        let mut response = self.object_response(&outcome.response, code)?;
        warning::append(response.headers_mut(), &outcome.warnings);
        Ok(response)
    }

    fn get(&self) -> Result<Response<Body>, ApiError> {
        let version = self.query.text("resourceVersion");
        if !version.is_empty() {
            let wanted = queried_version(version).map_err(status::plain_500)?;
            let current = self.api().store.revision();
            if wanted > current {
                return Err(status::too_large_resource_version(wanted, current).into());
            }
        }
        let response = self.api().get(&self.target)?;
        self.object_response(&response, StatusCode::OK)
    }

    fn selection(&self, options: &ListOptions) -> Result<Selection, ApiError> {
        let mut fields = options.field_selector.clone();
        if !self.target.name.is_empty() {
            let comma = if fields.is_empty() { "" } else { "," };
            fields = format!("metadata.name={}{comma}{fields}", self.target.name);
        }
        Selection::parse(self.info, &options.label_selector, &fields)
    }

    fn list(&self) -> Result<Response<Body>, ApiError> {
        let options = ListOptions::parse(&self.query, false)?;
        let selection = self.selection(&options)?;
        let request = PageRequest {
            at: list_at(&options)?,
            limit: options.limit,
            continue_token: &options.continue_token,
            selection: &selection,
        };
        let page = verbs::list(self.api(), &self.target, &request)?;
        self.list_response(page)
    }

    fn watch(&self) -> Result<Response<Body>, ApiError> {
        let options = ListOptions::parse(&self.query, true)?;
        let selection = self.selection(&options)?;
        let api = Arc::clone(&self.shared.api);
        watch::watch(
            api,
            &self.target,
            &options,
            selection,
            self.render_options()?,
            self.shared.closing.clone(),
        )
    }

    /// Decodes the object in a request body and applies its defaults.
    fn decode(&self, bytes: &Bytes, options: &WriteOptions) -> Result<Decoded, ApiError> {
        let media = body::media(&self.parts.headers)?;
        let mut decoded = decode::decode(self.schema, bytes, media, options.field_validation)?;
        if self.form.is_none() {
            self.info.strategy.default(&mut decoded.value);
        }
        Ok(decoded)
    }

    /// Converts the client's object into its stored form.
    fn convert_to_stored(&self, live: Option<&Value>, value: Value) -> Result<Value, ApiError> {
        let Some(form) = self.form else { return Ok(respond::in_version(value, self.storage_version)) };
        if !self.target.name.is_empty() && meta(&value, "name") != self.target.name {
            return Err(verbs::other_name(meta(&value, "name"), &self.target.name));
        }
        let mut object = (form.take)(live, value);
        self.info.strategy.default(&mut object);
        // The namespace of the object defaults to the namespace of the request.
        if meta(&object, "namespace").is_empty() {
            verbs::match_namespace(&mut object, &self.target.namespace)?;
        }
        let field_errors = self.info.strategy.view_errors(&object, live);
        if field_errors.is_empty() {
            Ok(object)
        } else {
            Err(ApiError::invalid(self.api().info(&self.target), meta(&object, "name"), field_errors))
        }
    }

    fn create(&self, bytes: &Bytes) -> Result<Response<Body>, ApiError> {
        let options = write_options(&self.query, WriteVerb::Create, self.user_agent())?;
        if self.target.part() == Subresource::Binding {
            let media = body::media(&self.parts.headers)?;
            let binding = body::value(bytes, media, "v1", "Binding")
                .map_err(|error| ApiError::bad_request(format!("the binding cannot be read: {error}")))?;
            return self.respond(&verbs::bind(self.api(), &self.target, &binding, &options, self.now)?);
        }
        if self.target.part() == Subresource::Eviction {
            return self.evict(bytes, &options);
        }
        let Decoded { value, warnings } = self.decode(bytes, &options)?;
        if let Some(review) = self.info.review {
            return self.respond(&verbs::warned(self.evaluate_review(review, value, &options), warnings)?);
        }
        let created = self
            .convert_to_stored(None, value)
            .and_then(|object| verbs::create(self.api(), &self.target, object, &options, self.now));
        self.respond(&verbs::warned(created, warnings)?)
    }

    fn evict(&self, bytes: &Bytes, options: &WriteOptions) -> Result<Response<Body>, ApiError> {
        let schema = schema::find("policy", "v1", "Eviction").ok_or_else(status::no_such_resource)?;
        let media = body::media(&self.parts.headers)?;
        let decoded = decode::decode(schema, bytes, media, options.field_validation)?;
        let (mut eviction, warnings) = (decoded.value, decoded.warnings);
        if meta(&eviction, "name") != self.target.name {
            let detail = "name in URL does not match name in Eviction object";
            return Err(ApiError::bad_request(detail));
        }
        verbs::match_namespace(&mut eviction, &self.target.namespace)?;
        let raw = RawDeleteOptions::from_value(eviction["deleteOptions"].take())?;
        let mut delete = raw.check()?;
        delete.dry_run |= options.dry_run;
        self.respond(&verbs::warned(verbs::evict(self.api(), &self.target, &delete, self.now), warnings)?)
    }

    /// Evaluates a review. Nothing is stored.
    fn evaluate_review(
        &self,
        review: Review,
        mut submitted: Value,
        options: &WriteOptions,
    ) -> Result<WriteOutcome, ApiError> {
        verbs::match_namespace(&mut submitted, &self.target.namespace)?;
        let context = UpdateContext { manager: &options.manager, subresource: None, now: self.now };
        track_update(self.schema, None, &mut submitted, &context);
        let token_holder = Arc::new(Caller::admin());
        let caller = self.parts.extensions.get::<Arc<Caller>>().unwrap_or(&token_holder);
        let review_context = ReviewContext { caller, token: &self.shared.token, now: self.now };
        let response = reviews::evaluate(review, submitted, &review_context)?;
        Ok(WriteOutcome {
            response: ResponseBody::Value(response),
            code: SuccessCode::Created,
            warnings: Vec::new(),
        })
    }

    fn update(&self, bytes: &Bytes) -> Result<Response<Body>, ApiError> {
        let options = write_options(&self.query, WriteVerb::Update, self.user_agent())?;
        let Decoded { value, warnings } = self.decode(bytes, &options)?;
        self.respond(&verbs::warned(self.put(value, &options), warnings)?)
    }

    fn put(&self, mut value: Value, options: &WriteOptions) -> Result<WriteOutcome, ApiError> {
        if self.form.is_none() {
            // A body that names another object is rejected, whether or not the target exists.
            verbs::match_target(&mut value, &self.target)?;
        }
        let uid = meta(&value, "uid").to_owned();
        let rules = Rules {
            // As in kube-apiserver, an update of `…/status` can also create the object.
            create: matches!(self.target.part(), Subresource::None | Subresource::Status)
                && self.info.strategy.create_on_update(),
            uid: (!uid.is_empty()).then_some(uid.as_str()),
            patch: false,
        };
        verbs::change_optimistically(self.api(), &self.target, options, self.now, rules, |live| {
            let object = self.convert_to_stored(live, value.clone())?;
            Ok(Computed { object, warnings: Vec::new(), tracked: false })
        })
    }

    fn patch(
        &self,
        body: Result<Bytes, ApiError>,
        request_info: &mut RequestInfo,
    ) -> Result<Response<Body>, ApiError> {
        let patch_kind = body::patch_kind(&self.parts.headers)?;
        let bytes = body?;
        let is_apply = patch_kind == PatchKind::Apply;
        if is_apply {
            request_info.verb = "APPLY";
        }
        let options = write_options(&self.query, WriteVerb::Patch { apply: is_apply }, self.user_agent())?;
        let can_create = match self.target.part() {
            Subresource::None => true,
            Subresource::Status => self.info.strategy.create_on_update(),
            _ => false,
        };
        let rules = Rules { create: is_apply && can_create, uid: None, patch: true };
        let schema = self.schema;
        let context = ApplyContext {
            manager: &options.manager,
            subresource: self.target.sub_name(),
            force: options.force,
            now: self.now,
            validation: options.field_validation,
        };
        let result =
            verbs::change_optimistically(self.api(), &self.target, &options, self.now, rules, |stored| {
                let served_object = self.form.and_then(|form| stored.map(form.show));
                let converted = || {
                    self.storage_version
                        .and(stored)
                        .map(|stored| respond::in_version(stored.clone(), Some(schema.api_version)))
                };
                let served_object = served_object.or_else(converted);
                let live = served_object.as_ref().or(stored);
                let (mut object, warnings) = match (patch_kind, live) {
                    (PatchKind::Change(form), Some(live)) => {
                        let mut patched = patch(schema, live, form, &bytes, options.field_validation)?;
                        if form == PatchForm::Strategic
                            && self.target.sub.is_none()
                            && self.info.kind == "Service"
                        {
                            patched.warnings.extend(lost_ports::warning(live, &bytes, &patched.value));
                        }
                        (patched.value, patched.warnings)
                    }
                    (PatchKind::Change(_), None) => {
                        return Err(ApiError::not_found(self.info, &self.target.name));
                    }
                    (PatchKind::Apply, live) => {
                        let applied = apply(schema, live, &bytes, &context)?;
                        (applied.value, applied.warnings)
                    }
                };
                if self.form.is_none() {
                    self.info.strategy.default(&mut object);
                }
                let object = self.convert_to_stored(stored, object)?;
                Ok(Computed { object, warnings, tracked: is_apply && self.form.is_none() })
            });
        self.respond(&result?)
    }

    fn delete(&self, bytes: &Bytes) -> Result<Response<Body>, ApiError> {
        let options = self.delete_options(bytes)?;
        let outcome = verbs::delete(self.api(), &self.target, &options, self.now)?;
        self.respond(&outcome)
    }

    fn delete_collection(&self, bytes: &Bytes) -> Result<Response<Body>, ApiError> {
        let list_options = ListOptions::parse(&self.query, false)?;
        let options = self.delete_options(bytes)?;
        let selection = self.selection(&list_options)?;
        let request = PageRequest {
            at: list_at(&list_options)?,
            limit: list_options.limit,
            continue_token: &list_options.continue_token,
            selection: &selection,
        };
        let page = verbs::list(self.api(), &self.target, &request)?;
        verbs::delete_collection(self.api(), &self.target, &page.objects, &options, self.now)?;
        self.list_response(page)
    }

    /// Reads the options of a delete from the body, or from the query if the body is empty.
    fn delete_options(&self, bytes: &Bytes) -> Result<DeleteOptions, ApiError> {
        let raw = if bytes.is_empty() {
            RawDeleteOptions::from_query(&self.query)?
        } else {
            RawDeleteOptions::from_body(bytes, body::media(&self.parts.headers)?)?
        };
        raw.check()
    }
}

/// Returns the revision at which a list must be read.
fn list_at(options: &ListOptions) -> Result<ListAt, ApiError> {
    let text = options.resource_version.as_str();
    if !options.continue_token.is_empty() {
        verbs::check_token(&options.continue_token)?;
        if !matches!(text, "" | "0") {
            return Err(ApiError::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        return Ok(ListAt::Latest);
    }
    let version: u64 = match text {
        "" => return Ok(ListAt::Latest),
        text => queried_version(text)
            .map_err(|detail| ApiError::bad_request(format!("invalid resource version: {detail}")))?,
    };
    Ok(match (options.resource_version_match.as_str(), version) {
        (_, 0) => ListAt::Latest,
        ("Exact", version) => ListAt::Exactly(version),
        // If a request has a `limit` but no `resourceVersionMatch`, upstream reads the list at exactly this version.
        ("", version) if options.limit > 0 => ListAt::Exactly(version),
        (_, version) => ListAt::NotOlderThan(version),
    })
}
