//! Where well-known images and commands listen unless they are configured otherwise.

/// The default ports of a well-known public image, the main port first. An image of the same name from a private registry may behave
/// differently, so no ports are returned for it.
pub(crate) fn image_ports(repository: &str) -> &'static [u16] {
    let registries = ["docker.io/", "library/", "gcr.io/", "k8s.gcr.io/", "registry.k8s.io/", "quay.io/"];
    match registries.iter().fold(repository, |name, prefix| name.trim_start_matches(prefix)) {
        "nginx"
        | "httpd"
        | "wordpress"
        | "drupal"
        | "nextcloud"
        | "phpmyadmin"
        | "phpmyadmin/phpmyadmin"
        | "nginxdemos/hello"
        | "traefik/whoami"
        | "containous/whoami"
        | "kennethreitz/httpbin"
        | "ealen/echo-server" => &[80],
        "dpage/pgadmin4" => &[80, 443],
        "tomcat"
        | "adminer"
        | "nginxinc/nginx-unprivileged"
        | "bitnami/nginx"
        | "bitnami/apache"
        | "echoserver"
        | "google_containers/echoserver"
        | "kicbase/echo-server"
        | "google-samples/hello-app"
        | "google-samples/node-hello"
        | "google-samples/kubernetes-bootcamp"
        | "paulbouwer/hello-kubernetes" => &[8080, 8443],
        "jenkins/jenkins" => &[8080, 50000],
        "hashicorp/http-echo" => &[5678],
        "serve_hostname" => &[9376],
        "redis" | "bitnami/redis" | "valkey/valkey" => &[6379, 16379, 26379],
        "postgres" | "bitnami/postgresql" => &[5432],
        "mysql" | "mariadb" => &[3306, 33060, 4444, 4567, 4568],
        "mongo" => &[27017, 27018, 27019],
        "mongo-express" => &[8081],
        "memcached" => &[11211],
        "mcr.microsoft.com/mssql/server" => &[1433],
        "elasticsearch" | "docker.elastic.co/elasticsearch/elasticsearch" => &[9200, 9300],
        "kibana" | "docker.elastic.co/kibana/kibana" => &[5601],
        "grafana/grafana" => &[3000, 9094],
        "prom/prometheus" | "prometheus/prometheus" => &[9090],
        "ghost" => &[2368],
        "sonarqube" => &[9000],
        "registry" => &[5000, 5001],
        _ => &[],
    }
}

/// Whether the image runs no server by itself.
pub(super) fn is_base_image(repository: &str) -> bool {
    matches!(repository.rsplit('/').next(), Some("busybox" | "alpine" | "ubuntu" | "debian" | "centos"))
}

/// The server that a command line starts, if that server listens on loopback by default and the command line sets no other address.
pub(super) fn loopback_server(command: &str) -> Option<&'static str> {
    let servers =
        ["flask run", "uvicorn ", "manage.py runserver", "ng serve", "artisan serve", "hugo server"];
    let server = servers.into_iter().find(|server| command.contains(server))?;
    let has_address =
        ["0.0.0.0", "::", " 0:", "--host", "--bind", "$"].iter().any(|part| command.contains(part));
    (!has_address).then_some(server.trim_end())
}
