//! Formats a report on ranges as tables and sentences.

use service_allocators::ranges::{BandUsage, ListDisplay, RangePreview};
use service_api::crds::Fill;
use service_client::source::printable;

use super::report::FullReport;

pub(super) fn render(report: &FullReport) -> String {
    let lines = [tables(report), sentences(report)].concat();
    lines.iter().map(|line| printable(line).into_owned() + "\n").collect()
}

/// Returns the lines of a table with aligned columns, followed by a blank line. Returns no lines if there are no rows.
fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Vec<String> {
    let rows: Vec<[String; N]> = [head.map(str::to_owned)].into_iter().chain(rows).collect();
    if rows.len() == 1 {
        return Vec::new();
    }
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    });
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).chain([String::new()]).collect()
}

fn usage(band: BandUsage, known: bool) -> String {
    let size = u128::from(band.used) + u128::from(band.free);
    if known { format!("{}/{size}", band.used) } else { format!("?/{size}") }
}

fn tables(report: &FullReport) -> Vec<String> {
    let services = report.knows("Service");
    let addresses = services || report.knows("IPAddress");
    let cidrs = report.ranges.service_cidrs.iter().map(|r| {
        let is_full =
            report.full.iter().any(|usage| usage.name == r.name && usage.span.as_ref() == Some(&r.cidr));
        [
            r.name.clone(),
            r.cidr.clone(),
            if is_full { "Full".to_owned() } else { r.state.clone() },
            usage(r.lower, addresses),
            usage(r.upper, addresses),
        ]
    });
    let ports = report.ranges.node_port_ranges.iter().map(|r| {
        [
            r.name.clone(),
            r.ports.clone(),
            r.role.to_string(),
            usage(r.lower, services),
            usage(r.upper, services),
        ]
    });
    let pools = report.pool_values.iter().map(|values| {
        let [lower, upper] = values.bands.map(|band| usage(band, services));
        let free = if services { values.free.to_string() } else { "?".to_owned() };
        [
            values.pool.clone(),
            values.kind.to_owned(),
            lower,
            upper,
            values.reserved.to_string(),
            values.cooling_down.to_string(),
            free,
        ]
    });
    let balancers = report.load_balancer_pools.iter().map(|pool| {
        let [v4, v6] = [&pool.v4, &pool.v6].map(|fill| {
            let band =
                |fill: &Fill| BandUsage { used: fill.used.unsigned_abs(), free: fill.free.unsigned_abs() };
            fill.as_ref().map_or_else(|| "-".to_owned(), |fill| usage(band(fill), services))
        });
        [
            pool.name.clone(),
            pool.kind.clone(),
            pool.addresses.join(","),
            v4,
            v6,
            pool.reserved.to_string(),
            pool.cooling_down.to_string(),
        ]
    });
    [
        table(["SERVICECIDR", "CIDR", "STATE", "LOWER USED", "UPPER USED"], cidrs),
        table(["NODEPORTRANGE", "PORTS", "ROLE", "LOWER USED", "UPPER USED"], ports),
        table(["SERVICEPOOL", "VALUES", "LOWER USED", "UPPER USED", "RESERVED", "COOLING", "FREE"], pools),
        table(
            ["LOAD BALANCER POOL", "KIND", "ADDRESSES", "IPV4 USED", "IPV6 USED", "RESERVED", "COOLING"],
            balancers,
        ),
    ]
    .concat()
}

fn sentences(full: &FullReport) -> Vec<String> {
    let (report, mut lines) = (&full.ranges, shortages(full));
    let cidrs =
        report.service_cidrs.iter().map(|r| ("ServiceCIDR", &r.name, &r.cidr, &r.clashes, &r.blockers));
    let ports =
        report.node_port_ranges.iter().map(|r| ("NodePortRange", &r.name, &r.ports, &r.clashes, &r.blockers));
    for (kind, name, range, clashes, blockers) in cidrs.chain(ports) {
        lines.extend(clashes.iter().map(|clash| format!("{kind} {name} ({range}) {clash}.")));
        // The API server's own ranges are always in use, and are not meant to be removed.
        if blockers.count > 0 && name != "kubernetes" {
            lines.push(format!(
                "{kind} {name} ({range}) cannot be removed: it is used by {}.",
                ListDisplay(blockers)
            ));
        }
    }
    for pool in &report.pools {
        lines.extend(
            pool.faults.iter().map(|fault| punctuated(format!("ServicePool {}: {fault}", pool.name))),
        );
    }
    for pool in &full.load_balancer_pools {
        lines.extend(
            pool.faults.iter().map(|fault| punctuated(format!("{} {}: {fault}", pool.kind, pool.name))),
        );
    }
    for found in &full.violations.first {
        let label = if found.fallback { "Fallback" } else { "Violation" };
        lines.push(format!("{label}: Service {}: {}; {}.", found.service, found.message, found.remedy));
    }
    if let hidden @ 1.. = full.violations.count - full.violations.first.len() {
        lines.push(format!("Violations and fallbacks not shown: {hidden}; raise --show to list them."));
    }
    if report.outside.count > 0 {
        lines.push(format!("Outside every range: {}.", ListDisplay(&report.outside)));
    }
    for outlook in &report.outlook {
        lines.extend(effects(outlook, full.knows("Service")));
        lines.extend(outlook.clashes.iter().map(|clash| format!("{} {clash}.", outlook.range)));
    }
    lines.extend(report.notes.iter().map(|note| punctuated(format!("Note: {note}"))));
    lines
}

/// One sentence for each range or pool that is full.
fn shortages(report: &FullReport) -> Vec<String> {
    let mut lines: Vec<String> = report.full.iter().map(|usage| usage.message.clone()).collect();
    for pool in &report.load_balancer_pools {
        for (family, fill) in [("IPv4", &pool.v4), ("IPv6", &pool.v6)] {
            if let Some(Fill { used: used @ 1.., free: 0, .. }) = fill {
                lines.push(format!(
                    "{} {} is full: {used} of {used} {family} addresses are assigned.",
                    pool.kind, pool.name
                ));
            }
        }
    }
    lines
}

/// Adds a period, unless the text ends with a question.
fn punctuated(text: String) -> String {
    if text.ends_with('?') { text } else { text + "." }
}

fn effects(outlook: &RangePreview, knows_services: bool) -> Vec<String> {
    let range = &outlook.range;
    if let Some(fault) = &outlook.fault {
        return vec![punctuated(format!("{range} is not a valid range: {fault}"))];
    }
    if !knows_services {
        return vec![format!("With {range}: the effect on Services is unknown.")];
    }
    let (lower, upper) = (usage(outlook.lower, true), usage(outlook.upper, true));
    vec![
        format!("With {range}: {lower} of the lower band and {upper} of the upper band are used."),
        match outlook.moves.count {
            0 => format!("With {range}: no Service has to change."),
            count => format!("With {range}: {count} would be out of range: {}.", ListDisplay(&outlook.moves)),
        },
    ]
}
