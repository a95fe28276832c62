//! Formats a simulation as human-readable text.

use std::fmt::Write as _;

use service_client::terminal::printable;
use service_findings::simulate::Simulation;
use service_findings::simulate::report::{Step, Totals, Write};
use service_findings::words::counted;

use crate::paint::{Paint, Style};

/// Formats every step of the simulation. A last section lists the information that was missing from the input.
pub(super) fn render(simulation: &Simulation, paint: Paint, max_rows: usize) -> String {
    let mut out = String::new();
    for (number, step) in simulation.steps.iter().enumerate() {
        if number > 0 {
            out += "\n";
        }
        render_step(&mut out, step, paint, max_rows);
    }
    if !simulation.unknown.is_empty() {
        let _ = writeln!(out, "\n{}", paint.text(Style::Bold, "UNKNOWN"));
        for unknown in &simulation.unknown {
            let _ = writeln!(out, "  {}: {}; {}", unknown.kind, printable(&unknown.why), unknown.means);
        }
    }
    out
}

fn render_step(out: &mut String, step: &Step, paint: Paint, max_rows: usize) {
    let _ = writeln!(out, "{}: {}", paint.text(Style::Bold, &step.name), totals(&step.totals));
    for write in step.writes.iter().take(max_rows) {
        render_write(out, write, paint, max_rows);
    }
    if let Some(more) = step.writes.len().checked_sub(max_rows).filter(|more| *more > 0) {
        let _ = writeln!(out, "  and {more} more; --show {} shows all", step.writes.len());
    }
    for note in &step.notes {
        let _ = writeln!(out, "  {}", paint.text(Style::Yellow, &format!("note: {note}")));
    }
}

fn render_write(out: &mut String, write: &Write, paint: Paint, max_rows: usize) {
    let style = match write.verb {
        "Create" => Style::Green,
        "Delete" => Style::Red,
        _ => Style::Yellow,
    };
    let namespace_prefix =
        if write.namespace.is_empty() { String::new() } else { format!("{}/", write.namespace) };
    let cost = match (write.bytes, write.nodes) {
        (0, _) => String::new(),
        (bytes, 0) => format!(" ({})", size(bytes)),
        (bytes, 1) => format!(" ({}; {} to 1 node)", size(bytes), size(write.event_bytes)),
        (bytes, nodes) => format!(" ({}; {} to each of {nodes} nodes)", size(bytes), size(write.event_bytes)),
    };
    let verb = paint.text(style, write.verb);
    let _ = writeln!(
        out,
        "  {verb} {} {}{cost}",
        write.kind,
        printable(&format!("{namespace_prefix}{}: {}", write.name, write.message))
    );
    for line in write.lines.iter().take(max_rows) {
        let style = match line.as_bytes().first() {
            Some(b'+') => Style::Green,
            Some(b'-') => Style::Red,
            _ => Style::Yellow,
        };
        let _ = writeln!(out, "    {}", paint.text(style, line));
    }
    if let Some(more) = write.lines.len().checked_sub(max_rows).filter(|more| *more > 0) {
        let _ = writeln!(out, "    and {more} more");
    }
}

fn totals(totals: &Totals) -> String {
    if totals.writes == 0 {
        return "nothing to write".to_owned();
    }
    let kinds: Vec<String> = totals.by_kind.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    let nodes = if totals.events_to_nodes == 0 {
        "no events to nodes".to_owned()
    } else {
        format!("{} to nodes, {}", counted(totals.events_to_nodes, "event"), size(totals.bytes_to_nodes))
    };
    let writes = if totals.writes == 1 { "write" } else { "writes" };
    format!("{} {writes} ({}), {}; {nodes}", totals.writes, kinds.join(", "), size(totals.bytes))
}

/// Formats a number of bytes with a binary unit, such as KiB.
fn size(bytes: usize) -> String {
    const STEPS: [(usize, &str); 3] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    match STEPS.into_iter().find(|(step, _)| bytes >= *step) {
        #[allow(clippy::cast_precision_loss)] // Only one decimal place is printed.
        Some((step, unit)) => format!("{:.1} {unit}", bytes as f64 / step as f64),
        None => format!("{bytes} bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_with_binary_units() {
        for (bytes, text) in [(7, "7 bytes"), (1536, "1.5 KiB"), (3 << 20, "3.0 MiB")] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn a_step_shows_its_writes_and_their_cost() {
        let write = Write {
            verb: "Update",
            kind: "EndpointSlice",
            namespace: "demo".into(),
            name: "hello-x".into(),
            service: "demo/hello".into(),
            message: "1 endpoint added".into(),
            lines: vec!["+ 10.0.0.1 hello-1 on n1, ready".into()],
            bytes: 700,
            event_bytes: 700,
            nodes: 3,
        };
        let step = Step {
            name: "initial state".into(),
            totals: Totals::of(std::slice::from_ref(&write)),
            writes: vec![write],
            notes: vec!["no Node is known".into()],
        };
        let mut out = String::new();
        render_step(&mut out, &step, Paint::plain(), 5);
        let expected = "\
initial state: 1 write (1 EndpointSlice), 700 bytes; 3 events to nodes, 2.1 KiB
  Update EndpointSlice demo/hello-x: 1 endpoint added (700 bytes; 700 bytes to each of 3 nodes)
    + 10.0.0.1 hello-1 on n1, ready
  note: no Node is known
";
        assert_eq!(out, expected);
    }
}
