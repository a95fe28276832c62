//! Property tests: rearranging a repository neither hides nor invents a problem or a warning.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::layout::{app, check_files, node_port_app};
use super::{DEPLOYMENT, SERVICE, ingress, object};
use crate::explain::report::Severity;

const FOLDERS: [&str; 5] = ["a", "a/inner", "b", "c/d", "z"];
const NAMES: [&str; 3] = ["cart", "ledger", "search"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    None,
    Selector,
    PortName,
    RoutePort,
    ClientPort,
    NodePort,
    DevLabels,
    ProdLabels,
}

#[derive(Clone, Debug)]
struct Manifest {
    folder: String,
    file: usize,
    text: String,
}

/// The code of each finding, and the name of its object.
type FindingSet = BTreeSet<(&'static str, String)>;

/// Returns the manifests of an application that has `fault`, and the finding code that the fault must cause. A manifest that belongs to
/// one environment is paired with the name of that environment.
fn application(name: &str, fault: Fault) -> (Vec<(Option<&'static str>, String)>, Option<&'static str>) {
    let mut service = SERVICE.to_owned();
    let mut workloads = vec![(None, DEPLOYMENT.to_owned())];
    let mut route = ingress("{name: web, port: {number: 80}}").replace("other", "web");
    let mut client = object("v1", "Pod", "{containers: [{name: c, args: ['http://web:80']}]}")
        .replace("other", "calls-web");
    let code = match fault {
        Fault::None => None,
        Fault::Selector => {
            service = service.replace("app: web", "app: webx");
            Some("NoPods")
        }
        Fault::PortName => {
            service = service.replace("port: 80", "port: 80, targetPort: http");
            Some("NamedPortMissing")
        }
        Fault::RoutePort => {
            route = route.replace("80", "81");
            Some("IngressPortMissing")
        }
        Fault::ClientPort => {
            client = client.replace("80", "81");
            Some("ClientPortMismatch")
        }
        Fault::NodePort => {
            node_port_app("web").lines().next().unwrap().clone_into(&mut service);
            None
        }
        Fault::DevLabels | Fault::ProdLabels => {
            let [broken, working] = if fault == Fault::DevLabels { ["dev", "prod"] } else { ["prod", "dev"] };
            workloads = vec![
                (Some(broken), DEPLOYMENT.replace("app: web", "app: webx")),
                (Some(working), DEPLOYMENT.to_owned()),
            ];
            Some("NoPods")
        }
    };
    let all = [service, route, client].map(|text| (None, text)).into_iter().chain(workloads);
    (all.map(|(environment, text)| (environment, text.replace("web", name))).collect(), code)
}

fn file_location() -> impl Strategy<Value = (&'static str, usize)> {
    (select(FOLDERS.to_vec()), 0..3_usize)
}

/// Generates applications whose manifests are scattered over files, together with the findings that are expected for their faults.
fn repository() -> impl Strategy<Value = (Vec<Manifest>, FindingSet)> {
    let fault = select(vec![
        Fault::None,
        Fault::Selector,
        Fault::PortName,
        Fault::RoutePort,
        Fault::ClientPort,
        Fault::NodePort,
        Fault::NodePort,
        Fault::DevLabels,
        Fault::ProdLabels,
    ]);
    prop::collection::vec((fault, prop::collection::vec(file_location(), 5)), NAMES.len()).prop_map(
        |applications| {
            let (mut manifests, mut expected) = (Vec::new(), FindingSet::new());
            if applications.iter().filter(|(fault, _)| *fault == Fault::NodePort).count() > 1 {
                expected.insert(("Rejected", String::new()));
            }
            for (name, (fault, locations)) in NAMES.into_iter().zip(applications) {
                let (objects, code) = application(name, fault);
                expected.extend(code.map(|code| (code, name.to_owned())));
                for ((environment, text), (folder, file)) in objects.into_iter().zip(locations) {
                    manifests.push(Manifest { folder: environment.unwrap_or(folder).to_owned(), file, text });
                }
            }
            (manifests, expected)
        },
    )
}

fn findings_of(manifests: &[Manifest]) -> FindingSet {
    let mut files: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for Manifest { folder, file, text } in manifests {
        files.entry(format!("{folder}/{file}")).or_default().push(text);
    }
    let files: Vec<_> = files.iter().map(|(name, objects)| (name.as_str(), objects.join("\n"))).collect();
    let findings = check_files(&files).findings.into_iter();
    // `DuplicateService` is skipped, because it is the correct finding for a repeated object. The name of a rejected Service is ignored,
    // because the order of the files decides which of two Services gets a node port, as it does with kubectl.
    findings
        .filter(|finding| finding.severity != Severity::Note && finding.code != "DuplicateService")
        .map(|finding| (finding.code, if finding.code == "Rejected" { String::new() } else { finding.name }))
        .collect()
}

/// Each case is slow, so few of them run unless `FULL_TESTS` is set, as in CI.
fn case_count() -> u32 {
    let divisor = if std::env::var_os("FULL_TESTS").is_some() { 8 } else { 32 };
    ProptestConfig::default().cases / divisor
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(case_count()))]

    #[test]
    fn reordering_folders_does_not_change_the_findings((mut manifests, expected) in repository(), prefixes in any::<[u8; 26]>()) {
        prop_assert_eq!(&findings_of(&manifests), &expected);
        for manifest in &mut manifests {
            manifest.folder = format!("{}-{}", prefixes[usize::from(manifest.folder.as_bytes()[0] - b'a')], manifest.folder);
        }
        prop_assert_eq!(findings_of(&manifests), expected);
    }

    #[test]
    fn splitting_or_joining_files_does_not_change_the_findings((mut manifests, expected) in repository(), is_split in any::<bool>()) {
        for (position, manifest) in manifests.iter_mut().enumerate() {
            manifest.file = if is_split { position } else { 0 };
        }
        prop_assert_eq!(findings_of(&manifests), expected);
    }

    #[test]
    fn repeating_identical_objects_does_not_change_the_findings(
        (mut manifests, expected) in repository(),
        copies in prop::collection::vec((any::<Index>(), file_location()), 1..6),
    ) {
        for (original, (folder, file)) in copies {
            let mut copy = Manifest { file, ..original.get(&manifests).clone() };
            // Outside its environment, the copy would be a new definition for all environments.
            if FOLDERS.contains(&copy.folder.as_str()) {
                folder.clone_into(&mut copy.folder);
            }
            manifests.push(copy);
        }
        prop_assert_eq!(findings_of(&manifests), expected);
    }

    #[test]
    fn adding_an_unrelated_application_does_not_change_the_findings(
        (mut manifests, expected) in repository(),
        locations in prop::collection::vec(file_location(), 1..4),
    ) {
        for (version, (folder, file)) in locations.into_iter().enumerate() {
            let text = app("unrelated").replace("app: unrelated", &format!("app: version-{version}"));
            manifests.push(Manifest { folder: folder.to_owned(), file, text });
        }
        prop_assert_eq!(findings_of(&manifests), expected);
    }
}
