//! Tests the image's proxy on a node with either variant of iptables, after a real kube-proxy.
//!
//! `SCM_TEST_IMAGE` names the image's archive, such as the output of `docker save`. By default, `hack/image/build.sh` builds one.

use std::{io::Write as _, net::TcpListener, path::Path, thread};

use rstest::rstest;
use service_tests::{cli::user::has, require, servers::process::Process};

use crate::{
    invalid_packets::{RULE, survives_a_stray_segment},
    node::{
        BINARY, NETWORK, NODE_PORT, Node, OBJECTS, SERVING, WAITING, from_client, in_namespace, sh,
        until_logged,
    },
};

/// The image's files, with the mounts of the proxy's pod.
struct Container {
    root: String,
    environment: String,
}

impl Container {
    fn create(dir: &Path) -> Self {
        require::programs(&["jq", "setpriv", "chroot"]);
        let (dir, temporary) = (dir.display(), std::env::temp_dir().display().to_string());
        let build = concat!(env!("CARGO_MANIFEST_DIR"), "/../hack/image/build.sh");
        let environment = sh(&format!(
            r#"mount -t tmpfs tmpfs {dir}; cd {dir}; mkdir archive root
            [ -n "$SCM_TEST_IMAGE" ] || SCM_BINARY={BINARY} {build} image.tar
            tar -xf "${{SCM_TEST_IMAGE:-image.tar}}" -C archive
            for layer in $(jq -r '.[0].Layers[]' archive/manifest.json); do tar -xf "archive/$layer" -C root; done
            mkdir -p root/proc root{temporary}; touch /run/xtables.lock root/run/xtables.lock
            mount --bind -o ro root root
            for path in /proc /run/xtables.lock {temporary}; do mount --bind $path root$path; done
            jq -r '.config.Env[]?' "archive/$(jq -r '.[0].Config' archive/manifest.json)""#
        ));
        Self { root: format!("{dir}/root"), environment }
    }

    /// Starts the proxy with the capabilities of its pod, and the one that `chroot` needs.
    fn spawn(&self, node: &Node, flags: &str) -> Process {
        let Self { root, environment } = self;
        let chroot = sh("command -v chroot");
        let confinement = "--no-new-privs --bounding-set=-all,+net_admin,+net_raw,+sys_chroot";
        let program = format!("env -i {environment} {chroot} {root} /service-controller-manager");
        node.spawn("setpriv", &format!("{confinement} {program} proxy {flags}"))
    }

    async fn serve(&self, node: &Node, flags: &str) -> Process {
        let mut proxy = self.spawn(node, flags);
        until_logged(&mut proxy, SERVING).await;
        assert!(!proxy.output().contains("WARN"), "{}", proxy.output());
        proxy
    }

    async fn run(&self, node: &Node, flags: &str) {
        let (status, log) = self.spawn(node, flags).ended().await.unwrap();
        assert!(status.success() && !log.contains("WARN"), "{flags}: {log}");
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        sh(&format!("umount --lazy $(dirname {})", self.root));
    }
}

#[rstest]
#[case::legacy("legacy", "nft")]
#[case::nft("nft", "legacy")]
#[tokio::test]
#[ignore = "needs root, kubectl, kube-proxy, jq and network tools"]
async fn the_image_uses_the_iptables_of_the_kubelet(#[case] variant: &str, #[case] other: &str) {
    let node =
        Node::with(NETWORK, &OBJECTS.replace("type: NodePort", "sessionAffinity: ClientIP, type: NodePort"))
            .await;
    let pod = in_namespace("pod", || TcpListener::bind("10.244.1.2:8080").unwrap()).join().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let container = Container::create(dir.path());
    // The client counts as a pod. If it were masqueraded, the pod's segments would not be forwarded, and no rule could drop them.
    node.configure("detectLocalMode: InterfaceNamePrefix\ndetectLocal: {interfaceNamePrefix: to-}", "");
    node.use_iptables(variant);
    sh(&format!("iptables-{variant} -t mangle -N KUBE-IPTABLES-HINT"));
    let rules = |variant: &str| sh(&format!("iptables-{variant}-save; ip6tables-{variant}-save"));

    let upstream = node.start_kube_proxy().await;
    assert!(survives_a_stray_segment(&pod).await, "with kube-proxy");
    container.run(&node, "--preflight").await;
    let mut ours = container.spawn(&node, "");
    until_logged(&mut ours, WAITING).await;
    upstream.terminate().await.unwrap();
    until_logged(&mut ours, SERVING).await;
    assert!(!rules(variant).contains("KUBE-SERVICES"), "{}", ours.output());
    ours.terminate().await.unwrap();

    // The cleanup stands for a reboot, after which no chain of kube-proxy is left.
    container.run(&node, "--cleanup").await;
    assert!(!rules(variant).contains("KUBE-FORWARD"));
    let ours = container.serve(&node, "").await;
    has(&rules(variant), &[RULE]);
    for _ in 0..5 {
        assert!(survives_a_stray_segment(&pod).await);
    }
    sh(&format!("iptables-{variant} -P FORWARD DROP"));
    thread::spawn(move || pod.incoming().for_each(|stream| drop(stream.unwrap().write_all(b"pod"))));
    assert!(from_client(NODE_PORT).is_some());
    ours.terminate().await.unwrap();

    let _ours = container.serve(&node, "--backend=iptables").await;
    assert!(from_client(NODE_PORT).is_some() && !sh("nft list tables").contains("kube-proxy"));
    has(&rules(variant), &["-m recent", "-j DNAT"]);
    assert!(!rules(other).contains("KUBE-"), "{}", rules(other));

    let licences = sh(&format!(
        "cd {}/usr/share; grep -rl 'GNU GENERAL PUBLIC LICENSE' .; ls -d */iptables*",
        container.root
    ));
    has(&licences, &["iptables"]);
}

/// The programs on `PATH` are the legacy ones, but the kubelet uses nft.
#[tokio::test]
#[ignore = "needs root, kubectl and network tools"]
async fn the_chain_of_the_kubelet_overrides_the_default_programs() {
    let node = Node::start().await;
    node.use_iptables("legacy");
    sh("iptables-nft -t mangle -N KUBE-KUBELET-CANARY; iptables-nft -P FORWARD DROP");
    let _ours = node.start_our_proxy("--backend=iptables").await;
    assert!(from_client(NODE_PORT).is_some());
    assert_eq!(sh("iptables-legacy-save"), "");
}
