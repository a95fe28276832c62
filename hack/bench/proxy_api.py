"""A minimal API server with many generated Services, for the proxy benchmark. It serves JSON lists and watches."""

import json
import queue
from collections.abc import Callable
from datetime import datetime, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlparse

Json = dict[str, Any]
NODE_IP = "192.168.7.1"


def cluster_ip(n: int) -> str:
    return f"10.96.{n // 250}.{n % 250 + 1}"


def metadata(name: str, **more: Any) -> Json:
    return {"name": name, "uid": name, "resourceVersion": "1", **more}


def node(_: int) -> Json:
    return {"metadata": metadata("node-0"), "status": {"addresses": [{"type": "InternalIP", "address": NODE_IP}]}}


def service_cidr(_: int) -> Json:
    return {"metadata": metadata("kubernetes"), "spec": {"cidrs": ["10.96.0.0/12"]}}


class Api(ThreadingHTTPServer):
    def __init__(self, services: int, endpoints: int, affinity_every: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoints, self.affinity_every = endpoints, affinity_every
        self.version = 1
        self.unready: dict[int, int] = {}
        self.watchers: list[queue.Queue[bytes]] = []
        self.kinds: dict[str, tuple[str, str, int, Callable[[int], Json]]] = {
            "services": ("v1", "Service", services, self.service),
            "endpointslices": ("discovery.k8s.io/v1", "EndpointSlice", services, self.endpoint_slice),
            "nodes": ("v1", "Node", 1, node),
            "servicecidrs": ("networking.k8s.io/v1", "ServiceCIDR", 1, service_cidr),
        }

    def service(self, n: int) -> Json:
        spec: Json = {"type": "ClusterIP", "clusterIP": cluster_ip(n), "clusterIPs": [cluster_ip(n)], "ipFamilies": ["IPv4"],
                      "ports": [{"name": "http", "protocol": "TCP", "port": 80, "targetPort": 8080}]}
        if self.affinity_every and n % self.affinity_every == 0:
            spec |= {"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10800}}}
        return {"metadata": metadata(f"service-{n:05}", namespace="bench"), "spec": spec}

    def endpoint_slice(self, n: int) -> Json:
        endpoints = []
        for e in range(self.endpoints):
            ready = e != self.unready.get(n)
            endpoints.append({"addresses": [f"10.{128 + e}.{n // 250}.{n % 250 + 1}"], "nodeName": f"node-{e}",
                              "conditions": {"ready": ready, "serving": ready, "terminating": False},
                              "targetRef": {"kind": "Pod", "name": f"pod-{n}-{e}", "namespace": "bench"}})
        labels = {"kubernetes.io/service-name": f"service-{n:05}"}
        return {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "endpoints": endpoints,
                "metadata": metadata(f"service-{n:05}-abcde", namespace="bench", labels=labels),
                "ports": [{"name": "http", "protocol": "TCP", "port": 8080}]}

    def flip(self, n: int) -> None:
        """Changes the readiness of one endpoint of Service n."""
        if self.unready.pop(n, None) is None:
            self.unready[n] = n % self.endpoints
        self.version += 1
        changed = self.endpoint_slice(n)
        trigger = {"endpoints.kubernetes.io/last-change-trigger-time": datetime.now(timezone.utc).isoformat()}
        changed["metadata"] |= {"resourceVersion": str(self.version), "annotations": trigger}
        for watcher in self.watchers:
            watcher.put(json.dumps({"type": "MODIFIED", "object": changed}).encode() + b"\n")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Api

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def respond(self, value: Json, code: int = 200) -> None:
        body = json.dumps(value).encode()
        self.send_response(code)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def fail(self, code: int, reason: str) -> None:
        self.respond({"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": reason, "code": code}, code)

    def do_GET(self) -> None:
        url = urlparse(self.path)
        query, resource = dict(parse_qsl(url.query)), url.path.rsplit("/", 1)[-1]
        if resource == "version":
            blank = dict.fromkeys(["gitCommit", "gitTreeState", "buildDate", "goVersion", "compiler", "platform"], "")
            self.respond({"major": "1", "minor": "36", "gitVersion": "v1.36.2", **blank})
        elif resource not in self.server.kinds:
            self.fail(404, "NotFound")
        elif "sendInitialEvents" in query:
            self.fail(422, "Invalid")
        elif "watch" in query:
            self.watch(resource)
        else:
            version, kind, count, make = self.server.kinds[resource]
            start = int(query.get("continue", 0))
            end = min(start + (int(query.get("limit", 0)) or count), count)
            page = {"resourceVersion": str(self.server.version), **({"continue": str(end)} if end < count else {})}
            self.respond({"apiVersion": version, "kind": f"{kind}List", "metadata": page, "items": [make(n) for n in range(start, end)]})

    def watch(self, resource: str) -> None:
        events: queue.Queue[bytes] = queue.Queue()
        if resource == "endpointslices":
            self.server.watchers.append(events)
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        while line := events.get():
            self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
