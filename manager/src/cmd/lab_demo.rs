//! Runs the steps of `lab --demo`. A step is skipped if the lab's other flags rule it out.

use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use service_commands::flags::ColorMode;
use service_commands::logs::drawing;
use service_commands::paint::{Paint, Style};
use service_controller::controller::ControllerId;
use service_history::captured::CapturedLine;
use service_history::logs::Line;
use service_history::timeline::{Builder, LogLine};
use service_lab_apiserver::registry::verbs::Api;
use service_lab_simulator::demo::{self, Access, DemoError, LoadBalancers};
use service_web::Reconciles;

use crate::args::LabArgs;

/// The number of rows in the timeline: three pods, and a fourth pod that replaces one of them.
const TIMELINE_ROWS: usize = 4;
/// The controller logs a write only after the write is stored, so the demo waits this long before it reads the log. The pause also lets the
/// final state fill a few columns of the timeline.
const PAUSE_BEFORE_TIMELINE: Duration = Duration::from_millis(500);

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
        let announced = demo::tour(api, self.access, self.load_balancers, &mut out).await?;
        if self.args.controllers.selection.enables(ControllerId::Slices) {
            tokio::time::sleep(PAUSE_BEFORE_TIMELINE).await;
            self.show_log(&mut out)?;
            // A single node has no room for the many pods of this step, and with --network each pod would be a process.
            if self.access.nodes > 1 && !self.args.network {
                demo::show_slicing(api, &mut out).await?;
            }
        }
        demo::suggest(&mut out, self.access, &program(), Some(&self.link), announced)
    }

    /// Draws the timeline of the Service `hello` from the controller's log, and describes its last outage.
    fn show_log(&self, out: &mut impl Write) -> io::Result<()> {
        let captured: Vec<CapturedLine> = serde_json::from_str(&self.reconciles.since(0))?;
        let lines: Vec<Line> = captured
            .iter()
            .map(CapturedLine::to_line)
            .filter(|line| line.field("controller") == Some(ControllerId::Slices.name()))
            .filter(|line| line.object().as_deref() == Some("demo/hello"))
            .collect();
        let mut builder = Builder::new("demo", "hello");
        for line in &lines {
            builder.push(&LogLine::of(line, 0));
        }
        let mut timeline = builder.build(Some(Timestamp::now().as_millisecond())).grouped(TIMELINE_ROWS);
        // The only change that the timeline would mark is the creation of the Service, which is not worth a row and a legend.
        timeline.changes.clear();
        let Some(outage) = timeline.outages.last() else { return Ok(()) };
        let paint = Paint::of(ColorMode::Auto);
        out.write_all(drawing::chart(&timeline, false, paint).as_bytes())?;
        let sentence = format!("hello had {}.", outage.description);
        out.write_all(drawing::paragraph(&sentence, Style::Red, paint).as_bytes())
    }
}

/// How to run this program from another terminal: by its name if it was found on `PATH`, and otherwise by its path.
fn program() -> String {
    let invoked_as = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if invoked_as.components().count() > 1 {
        demo::shell_path(&invoked_as)
    } else {
        invoked_as.display().to_string()
    }
}
