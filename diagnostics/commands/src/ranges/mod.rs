//! `ranges`: reads a cluster or files, and prints the usage of the ranges and pools.

pub mod args;
mod load;
mod text;

use jiff::Timestamp;
use service_allocators::export::{ExportError, export};
use service_allocators::ranges::ReportOptions;
use service_client::terminal::printable;
use service_findings::ranges::Input;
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
    /// The values cannot be exported.
    #[error(transparent)]
    Export(#[from] ExportError),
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
    let duplicates = load::normalize(&mut input, args.namespace.as_deref().unwrap_or("default"));
    if args.export {
        return print_export(&input, &duplicates, &args);
    }
    input.notes.extend(duplicates);
    let options = ReportOptions {
        now: Timestamp::now().as_second(),
        node_ports: args.service_node_port_range.unwrap_or_else(|| input.find_node_port_range()),
        ephemeral: args.ephemeral_ports,
        if_cidrs: args.if_cidr,
        if_node_ports: args.if_node_port_range,
        shown: args.show.get(),
        namespace: args.namespace,
    };
    let report = FullReport::of(&input, &options);
    let text = || text::render(&report, Paint::of(ColorMode::Never));
    to_stdout(&format_output(args.output, &report, text)).map_err(RangesError::Output)
}

fn print_export(input: &Input, notes: &[String], args: &RangesArgs) -> Result<(), RangesError> {
    let exported =
        export(&input.objects.services, &input.objects.pools, &input.pools.all(), args.namespace.as_deref())?;
    for note in notes.iter().chain(&exported.notes) {
        eprintln!("note: {}", printable(note));
    }
    to_stdout(&exported.yaml).map_err(RangesError::Output)
}
