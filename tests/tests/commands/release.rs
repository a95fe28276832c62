//! The release archive works where it is unpacked.

use std::{path::Path, time::Duration};

use service_tests::{
    process::{Process, clear_settings},
    require,
};
use tokio::process::Command;

#[tokio::test]
#[ignore = "needs kubectl, Helm, tar and sha256sum"]
async fn the_unpacked_archive_verifies_and_runs_the_demo() {
    require::programs(&["kubectl", "helm", "tar", "sha256sum"]);
    let dir = tempfile::tempdir().unwrap();
    let script = r#"archive=$("$0" .); sha256sum --check "$archive.sha256"; tar -xzf "$archive" --strip-components 1
        sha256sum --check --quiet SHA256SUMS
        ls share/man/man1/service-controller-manager-check.1 share/zsh/site-functions/_service-controller-manager
        for kustomization in $(find manifests -name kustomization.yaml); do kubectl kustomize "${kustomization%/*}"; done >rendered
        helm template charts/service-controller-manager >>rendered
        test "$(sed -nE 's/^[ -]*image: "?([^:]*):.*/\1/p' rendered | sort -u)" = "$SCM_IMAGE"
        PATH=$PWD/bin:$PATH kubectl svcplane check --help"#;
    let output = Command::new("bash")
        .args(["-ec", script])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("../hack/release.sh"))
        .env("SCM_BINARY", env!("CARGO_BIN_EXE_control-plane-under-test"))
        .env("SCM_IMAGE", "example.com/published")
        .current_dir(&dir)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let mut demo = Command::new(dir.path().join("bin/service-controller-manager"));
    clear_settings(&mut demo).args(["lab", "--demo", "--secure-port=0"]).current_dir(&dir);
    let mut demo = Process::start(demo, &dir.path().join("demo.log")).unwrap();
    let shown = tokio::time::timeout(Duration::from_mins(2), async {
        while !demo.output().contains("Seconds later") {
            demo.check_running().unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    });
    assert!(shown.await.is_ok(), "{}", demo.output());
    assert!(demo.terminate().await.unwrap().success());
}
