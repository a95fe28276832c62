//! Runs the steps of `lab --demo` that this lab's flags allow.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::Value;
use service_lab_apiserver::registry::verbs::Api;
use service_lab_simulator::demo::{self, Access, DemoError, LoadBalancers};
use service_page::Reconciles;

use crate::args::{Controller, LabArgs};

/// The maximum number of log lines that the replacement of a pod produces.
const LOG_LINES: usize = 4;

pub(super) struct Demo<'a> {
    pub(super) args: &'a LabArgs,
    pub(super) access: Access<'a>,
    pub(super) load_balancers: LoadBalancers,
    pub(super) reconciles: Reconciles,
    /// The link to the web UI.
    pub(super) link: String,
}

impl Demo<'_> {
    pub(super) async fn run(self, api: &Arc<Api>) -> Result<(), DemoError> {
        let mut out = io::stdout();
        let announced = demo::tour_with(api, self.access, self.load_balancers, &mut out).await?;
        if self.args.controllers.selection.enables(Controller::EndpointSlice) {
            self.show_log(&mut out)?;
            // One node has no room for that many pods, and with --network each would be a process.
            if self.access.nodes > 1 && !self.args.network {
                demo::show_slicing(api, &mut out).await?;
            }
        }
        demo::suggest_with(&mut out, self.access, &program(), Some(&self.link), announced)
    }

    /// Prints the main fields of the lines that the EndpointSlice controller has logged since a pod left the Service `hello`.
    fn show_log(&self, out: &mut impl Write) -> io::Result<()> {
        let lines: Vec<Value> = serde_json::from_str(&self.reconciles.since(0))?;
        let replacement = lines
            .iter()
            .map(|line| &line["fields"])
            .filter(|fields| fields["controller"] == Controller::EndpointSlice.name())
            .filter(|fields| fields["namespace"] == "demo" && fields["service"] == "hello")
            .skip_while(|fields| fields["left"].is_null());
        writeln!(out, "The reconciliation log, which --v 1 prints in full, has each step:\n")?;
        for fields in replacement.take(LOG_LINES) {
            let text = |name: &str| fields[name].as_str().unwrap_or_default();
            writeln!(out, "demo/hello {}: {}", text("message"), text("decision"))?;
            writeln!(out, "    because: {}", text("trigger"))?;
        }
        Ok(())
    }
}

/// How to run this program from another terminal: by its name if it was found on `PATH`, and otherwise by its path.
fn program() -> String {
    let called = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if called.components().count() > 1 { demo::shell_path(&called) } else { called.display().to_string() }
}
