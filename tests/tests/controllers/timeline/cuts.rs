//! Cuts off the beginning of a real log at every line. The history may become shorter, but never different.

use jiff::Timestamp;
use rand::seq::IndexedRandom as _;
use service_history::timeline::{Class, Ending, Outage, OutageLog, OutageSummary};

use super::*;

/// The pauses between the lines about a Service, in milliseconds. They lie on both sides of the lengths on which a cause depends.
const PAUSES: [Millis; 6] = [5, 5, 300, 3000, 15_000, 99_000];

/// Changes a Service's pods at random, with the reasons of failures and of routine starts.
async fn change(workload: &mut Workload, server: &ApiServer) {
    let Workload { service, random, pods } = workload;
    let state = |kind: &str, reason: &str| json!([{"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": {kind: {"reason": reason, "exitCode": 1}}}]);
    let Some(&(number, _)) = pods.choose(random).filter(|_| random.random_bool(0.9)) else {
        let number = pods.last().map_or(1, |(last, _)| last + 1);
        pods.push((number, false));
        create_pod(server, service, number).await;
        return set_status(
            server,
            service,
            number,
            json!({"containerStatuses": state("waiting", "ContainerCreating")}),
        )
        .await;
    };
    let (is_ready, containers) = match random.random_range(0..10) {
        0..4 => (true, Value::Null),
        4 => (false, Value::Null),
        5 => (false, state("terminated", "OOMKilled")),
        6 => (false, state("waiting", "CrashLoopBackOff")),
        _ => {
            pods.retain(|(other, _)| *other != number);
            let path = format!("{PODS}/{service}-{number}");
            server.send("PATCH", &path, &json!({"metadata": {"finalizers": null}})).await.unwrap();
            server.send("DELETE", &format!("{path}?gracePeriodSeconds=0"), &Value::Null).await.unwrap();
            return;
        }
    };
    let mut status = running(number, is_ready);
    status["containerStatuses"] = containers;
    set_status(server, service, number, status).await;
}

/// Returns the start of the process and the lines about one Service, with random pauses between them.
fn stretched(log: &[Line], Workload { service, random, .. }: &mut Workload) -> Vec<Line> {
    let (mut now, mut verdict_since) = (1_000_000, None);
    let lines = log.iter().filter(|line| line.field("service").is_none_or(|name| name == service));
    let mut lines: Vec<Line> = lines.cloned().collect();
    for line in &mut lines {
        now += PAUSES.choose(random).unwrap();
        line.time = Timestamp::from_millisecond(now).unwrap();
        if let Some((_, length)) = line.fields.iter_mut().find(|(name, _)| name == "was_ms") {
            *length = (now - verdict_since.take().unwrap_or(now)).to_string();
        }
        verdict_since = verdict_since.or(line.field("state").map(|_| now));
    }
    lines
}

/// Returns the outages that get a row in the list, and checks that the Service's timeline has the same ones.
fn listed(lines: &[Line], namespace: &str, service: &str, now: Millis) -> Vec<Outage> {
    let (mut log, mut builder, mut summary) =
        (OutageLog::default(), Builder::new(namespace, service), OutageSummary::default());
    let mut found = Vec::new();
    for line in lines {
        builder.push(&log_line(0, line));
        found.extend(log.push(&log_line(0, line)));
    }
    found.extend(log.finish(Some(now)).0);
    let outages: Vec<Outage> =
        found.into_iter().filter(|one| summary.add(one)).map(|one| one.outage).collect();
    let mut drawn = builder.build(Some(now)).outages;
    drawn.retain(|outage| !outage.is_routine || outage.ending == Ending::Ongoing);
    assert_eq!(drawn, outages, "the timeline and the list differ for {lines:#?}");
    outages
}

#[tokio::test]
async fn a_log_that_is_cut_at_any_line_invents_no_outage_and_no_cause() {
    let mut causes = BTreeMap::<String, usize>::new();
    for seeds in seeds_in("TIMELINE_SEEDS", 20).collect::<Vec<_>>().chunks(SEEDS_PER_SERVER) {
        let controllers = start(server_with_service().await).await;
        let server = &controllers.server;
        let mut workloads = join_all(seeds.iter().map(|seed| Workload::new(server, *seed))).await;
        for _ in 0..25 {
            join_all(workloads.iter_mut().map(|workload| change(workload, server))).await;
            sleep(Duration::from_millis(150)).await;
        }
        let text = controllers.output();
        let log: Vec<Line> = text
            .split_inclusive('\n')
            .filter_map(|line| line.strip_suffix('\n'))
            .flat_map(find_lines)
            .collect();
        for workload in &mut workloads {
            let (lines, service) = (stretched(&log, workload), &workload.service);
            let now = lines.last().unwrap().time.as_millisecond() + 1000;
            let whole = listed(&lines, &server.namespace, service, now);
            let is_open =
                |outages: &[Outage]| outages.last().is_some_and(|last| last.ending == Ending::Ongoing);
            for rest in (1..lines.len()).map(|cut| &lines[cut..]) {
                let outages = listed(rest, &server.namespace, service, now);
                if rest.iter().any(|line| line.field("state").is_some()) {
                    assert_eq!(is_open(&outages), is_open(&whole), "{rest:#?}");
                }
                for outage in outages {
                    let truth =
                        whole.iter().find(|truth| truth.end == outage.end && truth.start <= outage.start);
                    let truth = truth.unwrap_or_else(|| panic!("{outage:#?} is not in {whole:#?}"));
                    // The cause of an open outage may lose its origin, as in "after eviction".
                    let is_true = truth.reason == outage.reason
                        || truth.reason.starts_with(&format!("{} after ", outage.reason));
                    assert!(is_true || outage.reason == "unknown", "{outage:#?} was {truth:#?}");
                    let is_ranked_alike = [truth.class, Class::Unexplained].contains(&outage.class);
                    assert!(
                        is_ranked_alike || outage.ending == Ending::Ongoing,
                        "{outage:#?} was {truth:#?}"
                    );
                    *causes.entry(outage.reason).or_default() += 1;
                }
            }
        }
        controllers.stop().await.unwrap();
    }
    assert!(
        ["unknown", "no pods", "OOMKilled"].iter().all(|cause| causes.contains_key(*cause)),
        "{causes:?}"
    );
}
