//! `ranges`: reads a cluster or files, and prints the usage of the ranges and pools.

mod load;
mod report;
mod text;

use jiff::Timestamp;
use service_allocators::ranges::ReportOptions;

pub(super) use self::load::ListError;
use self::report::FullReport;
use super::CommandError;
use crate::args::{ColorMode, RangesArgs};
use crate::cluster::{self, ClientHooks};
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;

/// Prints the report.
pub(super) async fn run(args: RangesArgs) -> Result<(), CommandError> {
    let mut input = if args.dump.is_empty() {
        load::from_server(&cluster::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?).await?
    } else {
        load::from_files(&args.dump)?
    };
    input.normalize(args.namespace.as_deref().unwrap_or("default"));
    let options = ReportOptions {
        node_ports: args.service_node_port_range.unwrap_or_else(|| input.find_node_port_range()),
        ephemeral: args.ephemeral_ports,
        if_cidrs: args.if_cidr,
        if_node_ports: args.if_node_port_range,
        shown: args.show.get(),
        namespace: args.namespace,
    };
    let report = FullReport::of(input, &options, Timestamp::now());
    let text = || text::render(&report, Paint::of(ColorMode::Never));
    to_stdout(&format_output(args.output, &report, text)).map_err(CommandError::Output)
}
