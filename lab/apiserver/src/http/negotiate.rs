//! Content negotiation: chooses the format of a response from media types and quality values.
//!
//! These functions are pure. Responses are never protobuf. A client that accepts both protobuf and JSON, as kubectl does, gets JSON.

use service_api::status;

use crate::registry::error::ApiError;

/// The encoding of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    /// `application/json`.
    #[default]
    Json,
    /// `application/yaml`.
    Yaml,
}

impl Format {
    /// The value of `Content-Type`.
    pub(crate) const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
        }
    }
}

/// The representation of an object in a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shape {
    /// The whole object.
    #[default]
    Object,
    /// `PartialObjectMetadata`.
    Metadata,
    /// `PartialObjectMetadataList`.
    MetadataList,
    /// A `Table`.
    Table,
}

/// The negotiated format of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rendering {
    /// The encoding.
    pub(crate) format: Format,
    /// Whether the output has line breaks and indentation.
    pub(crate) pretty: bool,
    /// Whether the response has whole objects, only their metadata, or a table.
    pub(crate) shape: Shape,
    /// Whether tables and partial metadata use `v1beta1`, which differs from `v1` only in name.
    pub(crate) beta: bool,
}

impl Rendering {
    /// The `apiVersion` of tables and metadata.
    pub(crate) const fn meta_version(self) -> &'static str {
        if self.beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" }
    }
}

/// What a path serves. This decides which [`Shape`]s a client can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PathKind {
    /// Resources, which support all shapes.
    Resource,
    /// Documents, such as discovery and `/version`, which are always served whole.
    Document,
}

/// The media types that upstream lists in a 406. They include protobuf, although the lab cannot respond with it.
const REPRESENTATIONS: &[&str] = &[
    "application/json",
    "application/yaml",
    "application/vnd.kubernetes.protobuf",
    "application/json;stream=watch",
    "application/vnd.kubernetes.protobuf;stream=watch",
];

/// One element of an `Accept` header.
struct Clause<'a> {
    media: &'a str,
    params: Vec<(&'a str, &'a str)>,
    quality: f32,
}

impl<'a> Clause<'a> {
    fn parse(text: &'a str) -> Self {
        let mut parts = text.split(';').map(str::trim);
        let media = parts.next().unwrap_or_default();
        let mut quality = 1.0;
        let mut params = Vec::new();
        for part in parts {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            let value = value.trim().trim_matches('"');
            if key.trim() == "q" {
                quality = value.parse().unwrap_or(1.0);
            } else {
                params.push((key.trim(), value));
            }
        }
        Self { media, params, quality }
    }

    fn param(&self, name: &str) -> Option<&'a str> {
        self.params.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    fn format(&self) -> Option<Format> {
        match self.media {
            "*/*" | "application/json" => Some(Format::Json),
            "application/yaml" => Some(Format::Yaml),
            _ => None,
        }
    }

    fn shape(&self, path_kind: PathKind) -> Option<Shape> {
        let Some(kind) = self.param("as") else { return Some(Shape::Object) };
        if path_kind == PathKind::Document {
            return None;
        }
        let is_supported =
            self.param("g") == Some("meta.k8s.io") && matches!(self.param("v"), Some("v1" | "v1beta1"));
        match kind {
            "Table" if is_supported => Some(Shape::Table),
            "PartialObjectMetadata" if is_supported => Some(Shape::Metadata),
            "PartialObjectMetadataList" if is_supported => Some(Shape::MetadataList),
            _ => None,
        }
    }
}

/// Chooses the response format from the `Accept` header and the `pretty` parameter. A missing or empty header accepts anything.
///
/// # Errors
/// 406 if none of the accepted formats is supported.
pub(crate) fn negotiate(
    accept: Option<&str>,
    pretty: Option<bool>,
    user_agent: &str,
    path_kind: PathKind,
) -> Result<Rendering, ApiError> {
    let (format, shape, pretty_in_header, beta) = match accept.map(str::trim) {
        None | Some("") => (Format::Json, Shape::Object, None, false),
        Some(accept) => {
            let mut clauses: Vec<_> = accept.split(',').map(Clause::parse).collect();
            clauses.sort_by(|a, b| b.quality.total_cmp(&a.quality));
            let chosen = clauses.iter().filter(|clause| clause.quality > 0.0).find_map(|clause| {
                let pretty = clause.param("pretty").map(|value| value == "1");
                Some((
                    clause.format()?,
                    clause.shape(path_kind)?,
                    pretty,
                    clause.param("v") == Some("v1beta1"),
                ))
            });
            chosen.ok_or_else(|| status::not_acceptable(REPRESENTATIONS))?
        }
    };
    let is_interactive = ["curl", "Wget", "Mozilla/5.0"].iter().any(|prefix| user_agent.starts_with(prefix));
    let pretty = pretty_in_header.or(pretty).unwrap_or(is_interactive);
    Ok(Rendering { format, pretty, shape, beta })
}

/// Whether the `Accept` header prefers aggregated discovery `v2` to plain discovery.
pub(crate) fn wants_aggregated(accept: Option<&str>) -> bool {
    let mut clauses: Vec<_> = accept.unwrap_or_default().split(',').map(Clause::parse).collect();
    clauses.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    let best = clauses.iter().find(|clause| match clause.param("as") {
        None => clause.format().is_some(),
        Some(_) => is_aggregated(clause),
    });
    best.is_some_and(is_aggregated)
}

fn is_aggregated(clause: &Clause<'_>) -> bool {
    clause.format() == Some(Format::Json)
        && clause.param("as") == Some("APIGroupDiscoveryList")
        && clause.param("g") == Some("apidiscovery.k8s.io")
        && clause.param("v") == Some("v2")
}

/// The media type of a `Content-Type` header, without its parameters.
pub(crate) fn media_type(content_type: Option<&str>) -> &str {
    content_type.unwrap_or_default().split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rstest::rstest;

    fn negotiated(accept: &str) -> Option<(Format, Shape)> {
        negotiate(Some(accept), None, "", PathKind::Resource).ok().map(|r| (r.format, r.shape))
    }

    #[rstest]
    #[case("", Some((Format::Json, Shape::Object)))]
    #[case("*/*", Some((Format::Json, Shape::Object)))]
    #[case("application/yaml", Some((Format::Yaml, Shape::Object)))]
    #[case("application/vnd.kubernetes.protobuf,application/json", Some((Format::Json, Shape::Object)))]
    #[case("application/yaml;q=0.5, application/json;q=0.9", Some((Format::Json, Shape::Object)))]
    #[case("text/html", None)]
    #[case("application/*", None)]
    #[case("application/vnd.kubernetes.protobuf", None)]
    #[case("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", Some((Format::Json, Shape::Table)))]
    #[case("application/json;as=Table;v=v9;g=meta.k8s.io,application/json", Some((Format::Json, Shape::Object)))]
    #[case(
        "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
        Some((Format::Json, Shape::MetadataList))
    )]
    fn the_best_clause_that_can_be_served_is_chosen(
        #[case] accept: &str,
        #[case] expected: Option<(Format, Shape)>,
    ) {
        assert_eq!(negotiated(accept), expected);
    }

    #[test]
    fn pretty_printing_is_the_default_for_interactive_clients() {
        let pretty = |agent: &str, pretty| negotiate(None, pretty, agent, PathKind::Document).unwrap().pretty;
        assert!(pretty("curl/8", None));
        assert!(!pretty("curl/8", Some(false)));
        assert!(pretty("kubectl", Some(true)));
        assert!(!pretty("kubectl", None));
    }

    #[rstest]
    #[case("application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json", true)]
    #[case(
        "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json",
        false
    )]
    #[case("application/json", false)]
    fn aggregated_discovery_is_negotiated(#[case] accept: &str, #[case] expected: bool) {
        assert_eq!(wants_aggregated(Some(accept)), expected);
    }
}
