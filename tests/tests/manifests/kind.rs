//! The decisions of `hack/kind-up.sh`, with shell functions in place of docker, kind and kubectl.

use rstest::rstest;

use crate::files::sh;

/// Each fake logs its arguments to descriptor 3. The variables describe the cluster.
const FAKES: &str = r#"
exec 3>&1
docker() { echo "docker $*" >&3; if [ "$1" = exec ]; then echo "${FLAGS--endpointslice-controller}"; fi; }
kind() { echo "kind $*" >&3; case $1 in get) echo "${EXISTS:+service-controllers}" ;; create) cat >&3 ;; esac; }
kubectl() {
    echo "kubectl $*" >&3
    case $* in
        */version) echo "\"minor\": \"${MINOR-34}\"" ;;
        *kube-proxy*) echo "${PROXY-}" ;;
        *--ignore-not-found*) echo "${EXISTS-}" ;;
        *kustomize*) cat "$4/kustomization.yaml" ;;
        *apply*) cat >&3 ;;
    esac
}
export -f docker kind kubectl
"#;

fn kind_up(cluster: &str, mode: &str) -> Result<String, String> {
    sh(&format!("{FAKES} {cluster} hack/kind-up.sh {mode}"))
}

#[rstest]
#[case("endpoints", &["manifests"])]
#[case("ledger", &["manifests/ledger"])]
#[case("webhook", &["manifests/webhook"])]
#[case("shadow", &["manifests/shadow"])]
#[case("proxy", &["manifests/proxy"])]
#[case("all", &["manifests/proxy", "manifests", "manifests/ledger", "manifests/webhook"])]
fn a_mode_disables_only_what_it_replaces(#[case] mode: &str, #[case] folders: &[&str]) {
    let log = kind_up("", mode).unwrap();
    let applied = log
        .lines()
        .filter_map(|line| line.strip_prefix("kubectl --context kind-service-controllers kustomize "));
    assert_eq!(applied.collect::<Vec<_>>(), folders);
    assert_eq!(log.matches("rollout status").count(), folders.len());
    assert_eq!(log.contains("-endpointslice-controller"), folders.contains(&"manifests"), "{log}");
    assert_eq!(
        log.contains("networking: {kubeProxyMode: none}"),
        folders.contains(&"manifests/proxy"),
        "{log}"
    );
    assert!(log.contains("--image kindest/node:v") && log.contains("\nname: service-controllers\n"), "{log}");
    assert!(
        log.contains(concat!("load docker-image service-controller-manager:", env!("CARGO_PKG_VERSION")))
    );
    assert!(!log.contains("REPLACE-") && !log.contains("rollout restart"), "{log}");
}

#[test]
fn a_second_run_restarts_the_pods() {
    let log = kind_up("EXISTS=yes", "all").unwrap();
    assert_eq!((log.matches("rollout restart").count(), log.contains("kind create")), (4, false), "{log}");
}

#[rstest]
#[case("EXISTS=yes FLAGS=", "all", "still runs upstream's endpoint controllers")]
#[case("EXISTS=yes PROXY=yes", "proxy", "still runs kube-proxy")]
#[case("MINOR=29", "ledger", "1.30 or later")]
#[case("", "everything", "[endpoints|ledger|webhook|proxy|shadow|all]")]
fn an_unsuitable_cluster_or_mode_is_rejected(
    #[case] cluster: &str,
    #[case] mode: &str,
    #[case] expected: &str,
) {
    let error = kind_up(cluster, mode).unwrap_err();
    assert!(error.contains(expected), "{error}");
}
