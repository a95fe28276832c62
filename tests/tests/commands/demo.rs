//! A first session: the demo, then `explain` and `check` with a newcomer's mistakes.

use std::time::Duration;

use service_tests::process::{Process, clear_settings};
use tokio::process::Command;

#[tokio::test]
async fn the_demo_settles_and_mistakes_get_a_next_step() {
    let dir = tempfile::tempdir().unwrap();
    let command = |words: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_control-plane-under-test"));
        clear_settings(&mut command).args(words.split(' ')).current_dir(&dir);
        command
    };
    let expect = async |words: &str, expected: &str| {
        let output = command(words).arg("--kubeconfig=kc").output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(text.contains(expected), "{words}: {text}");
    };
    let lab = command("lab --demo --secure-port=0 --kubeconfig-out=kc");
    let mut lab = Process::start(lab, &dir.path().join("log")).unwrap();
    let finished = tokio::time::timeout(Duration::from_mins(2), async {
        while lab.output().matches("Web UI: ").count() < 2 {
            lab.check_running().unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    assert!(finished.await.is_ok(), "{}", lab.output());
    let output = lab.output();
    let row = output.lines().find(|line| line.contains(" LoadBalancer ")).unwrap();
    assert!(row.contains(" 192.168.10.200 ") && !output.contains("pending"), "{output}");
    assert!(output.contains("\ndemo   192.168.10.200-192.168.10.249,"), "{output}");
    let (_, last) = output.split_once("Seconds later").unwrap();
    assert!(last.contains("READY   SERVING   TERMINATING") && !last.contains("more..."), "{last}");
    assert!(last.contains(" explain service demo/broken\n") && last.contains("Web UI: https://"), "{last}");

    let kubeconfig = kube::config::Kubeconfig::read_from(dir.path().join("kc")).unwrap();
    let pods: kube::Api<k8s_openapi::api::core::v1::Pod> =
        kube::Api::namespaced(kubeconfig.try_into().unwrap(), "demo");
    let pods = pods.list(&kube::api::ListParams::default()).await.unwrap().items;
    assert!(
        !pods
            .iter()
            .flat_map(|pod| pod.metadata.annotations.iter().flatten())
            .any(|(key, _)| key.ends_with("never-ready"))
    );

    let pod = pods[0].metadata.name.as_deref().unwrap();
    expect(&format!("explain pod {pod}"), &format!("did you mean demo/{pod}?")).await;
    for (words, expected) in [
        ("explain service demo/broken", "instead of app.kubernetes.io/name=helo"),
        ("check -A", "Problem NoPods: Service demo/broken"),
        ("explain svc hello", "did you mean demo/hello?"),
        ("explain endpointslice legacy-api-1", "did you mean demo/legacy-api-1?"),
        ("explain svc absent", "check the name and the namespace"),
        ("explain svc demo/legacy-api", "has 1 EndpointSlice managed outside"),
        ("explain svc demo/legacy-api", "  Custom  "),
        ("explain svc demo/hello-np", "http  30080  "),
        ("explain servicecidr kubernetes", "The API server maintains"),
        ("check -n dmeo", "or all with -A"),
    ] {
        expect(words, expected).await;
    }
    assert!(lab.terminate().await.unwrap().success());
    expect("check", "check that it is running").await;
}
