//! A shell in which a user runs kubectl, the program and the scripts against one or more clusters.

use std::path::Path;

use service_tests::servers::process::clear_settings;

use super::*;

pub(super) struct Shell(tempfile::TempDir);

impl Shell {
    /// Each cluster is a context of the given name, and the first is the current one.
    pub(super) fn new(clusters: &[(&str, &Cluster)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut merged = json!({"apiVersion": "v1", "kind": "Config", "current-context": clusters[0].0, "clusters": [], "contexts": []});
        for (name, cluster) in clusters {
            let own = account::documents(&cluster.server.kubeconfig()).unwrap().remove(0);
            merged["users"] = own["users"].clone();
            merged["clusters"]
                .as_array_mut()
                .unwrap()
                .push(with(own["clusters"][0].clone(), &json!({"name": name})));
            merged["contexts"]
                .as_array_mut()
                .unwrap()
                .push(json!({"name": name, "context": {"cluster": name, "user": "u"}}));
        }
        std::fs::write(directory.path().join("kubeconfig"), merged.to_string()).unwrap();
        std::os::unix::fs::symlink(BINARY, directory.path().join("service-controller-manager")).unwrap();
        std::os::unix::fs::symlink(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../hack"),
            directory.path().join("hack"),
        )
        .unwrap();
        Self(directory)
    }

    pub(super) fn directory(&self) -> &Path {
        self.0.path()
    }

    /// Returns whether the command succeeded, and its output. The test needs the multi-threaded runtime.
    pub(super) fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new("bash");
        clear_settings(&mut command);
        let setup = "exec 2>&1; export PATH=$PWD:$PATH KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache";
        command.args(["-o", "pipefail", "-c", &format!("{setup}\n{line}")]).current_dir(self.directory());
        let output = tokio::task::block_in_place(|| command.as_std_mut().output()).unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    pub(super) fn ok(&self, line: &str) -> String {
        let (is_ok, output) = self.run(line);
        assert!(is_ok, "{line}: {output}");
        output
    }

    pub(super) fn fails(&self, line: &str) -> String {
        let (is_ok, output) = self.run(line);
        assert!(!is_ok, "{line}: {output}");
        output
    }
}

impl Cluster {
    /// Starts the load balancer controller, with the pool `lan`.
    pub(super) async fn start_load_balancer(&self, addresses: &[&str]) -> Process {
        self.server.apply(&json!(service_api::crds::load_balancer_definition())).await.unwrap();
        self.server
            .until("the CRD", &format!("{OWN}/loadbalancerpools"), |list| list["items"].is_array())
            .await
            .unwrap();
        create_object(&self.server.client, "LoadBalancerPool", "lan", json!({"addresses": addresses})).await;
        self.spawn(
            Account::LoadBalancer,
            &["run", "--controllers=load-balancer-controller", "--leader-elect=false"],
        )
        .await
    }
}
