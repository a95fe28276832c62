//! `explain nodeportrange` and `explain servicepool`. They are handled separately, because adding variants to the public [`Subject`] would
//! break callers.

use service_controllers::explain::{Kind, Settings, Snapshot, Subject, range};

use super::{ExplainError, load, missing_object_error, text};
use crate::args::{ExplainArgs, ExplainFlags, without_group};
use crate::cluster::{self, Watched};
use crate::cmd::CommandError;
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;

/// Returns the kind and the name, if the arguments are `KIND NAME` or `KIND/NAME` and the kind is NodePortRange or ServicePool.
pub(super) fn target(arguments: &[String]) -> Option<(Kind, &str)> {
    let (word, name) = match arguments {
        [kind, name] => (kind.as_str(), name.as_str()),
        [both] => both.split_once('/')?,
        _ => return None,
    };
    let matches_kind = |kind: &Kind| {
        [kind.name(), kind.resource()].iter().any(|name| name.eq_ignore_ascii_case(without_group(word)))
    };
    Some(([Kind::NodePortRange, Kind::ServicePool].into_iter().find(matches_kind)?, name))
}

/// Reads the objects and prints the explanation.
pub(super) async fn run(
    args: &ExplainArgs,
    flags: &ExplainFlags,
    kind: Kind,
    name: &str,
) -> Result<(), CommandError> {
    let mut input = if args.dump.is_empty() {
        let client = cluster::connect_as_kubectl(&args.place, Watched::default()).await?;
        load::usage_from_server(&client).await.map_err(ExplainError::from)?
    } else {
        let namespace = args.namespace.as_deref().unwrap_or("default");
        load::from_files(Snapshot::new(Subject::All), namespace, &args.dump).map_err(ExplainError::from)?
    };
    input.set_node_port_range(flags.service_node_port_range);
    let settings = Settings { now: jiff::Timestamp::now().as_second(), ..Settings::default() };
    let snapshot = input.finish(settings.now);
    let found = range::of_range(&snapshot, kind, name, &settings).ok_or_else(|| {
        missing_object_error(&snapshot, kind, name, range::similar_names(&snapshot, kind, name))
    })?;
    let output = format_output(args.output, &found, || {
        text::range(kind, &found, Paint::of(args.color), args.show.get())
    });
    to_stdout(&output).map_err(CommandError::Output)
}
