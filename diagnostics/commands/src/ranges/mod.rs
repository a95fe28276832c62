//! `ranges`: reads a cluster or files, and prints the usage of the ranges and pools.

pub mod args;
mod load;
mod text;

use jiff::Timestamp;
use service_allocators::ranges::ReportOptions;
use service_findings::ranges::report::FullReport;

use self::load::ListError;
use crate::flags::ColorMode;
use crate::output::{format_output, to_stdout};
use crate::paint::Paint;
use crate::ranges::args::RangesArgs;
use service_client::connect::{self, ClientHooks};

/// Why `ranges` failed.
#[derive(Debug, thiserror::Error)]
pub enum RangesError {
    /// Objects cannot be listed.
    #[error(transparent)]
    List(#[from] ListError),
    /// Input files cannot be read.
    #[error(transparent)]
    Dump(#[from] crate::input::DumpError),
    /// The API server cannot be used.
    #[error("{}", crate::cluster::with_next_step(.0))]
    Cluster(#[from] service_client::connect::ClusterError),
    /// Standard output cannot be written.
    #[error("cannot write to standard output: {0}")]
    Output(std::io::Error),
}

/// Prints the report.
pub async fn run(args: RangesArgs) -> Result<(), RangesError> {
    let mut input = if args.dump.is_empty() {
        load::from_server(&connect::connect_as_kubectl(&args.cluster, ClientHooks::default()).await?).await?
    } else {
        load::from_files(&args.dump)?
    };
    load::normalize(&mut input, args.namespace.as_deref().unwrap_or("default"));
    let options = ReportOptions {
        node_ports: args.service_node_port_range.unwrap_or_else(|| input.find_node_port_range()),
        ephemeral: args.ephemeral_ports,
        if_cidrs: args.if_cidr,
        if_node_ports: args.if_node_port_range,
        shown: args.show.get(),
        namespace: args.namespace,
    };
    let report = FullReport::of(&input, &options, Timestamp::now().as_second());
    let text = || text::render(&report, Paint::of(ColorMode::Never));
    to_stdout(&format_output(args.output, &report, text)).map_err(RangesError::Output)
}
