#!/usr/bin/env python3
"""Moves Services out of a range of cluster IPs without deleting them. docs/move-a-range.md explains when to use it.

Each Service gets a new address from its ServicePool, and keeps its node ports. A temporary Service takes over the old address.
After an interruption, run the same command again. Needs kubectl, and uses its current context.
"""

import argparse
import hashlib
import json
import subprocess
import sys
import time
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Any

Object = dict[str, Any]
Network = IPv4Network | IPv6Network

# This annotation holds a Service's spec while it moves.
SAVED = "service-control-plane.io/before-move"
# This label marks the temporary objects. Its value is the name of the Service that moved.
TEMPORARY = "service-control-plane.io/old-address-of"
SERVICE_NAME = "kubernetes.io/service-name"
ADDRESS_FIELDS = ("clusterIP", "clusterIPs")
ROUTING_FIELDS = (
    "selector",
    "sessionAffinity",
    "sessionAffinityConfig",
    "internalTrafficPolicy",
    "trafficDistribution",
    "publishNotReadyAddresses",
    "ipFamilies",
    "ipFamilyPolicy",
)
# A released value can still look taken, and kube-apiserver checks a dry run against a random one of its ServiceCIDRs.
TRANSIENT_ERRORS = ("already allocated", "failed to allocate IP", "failed calling webhook")
RETRY_SECONDS = 30


class MoveError(Exception):
    """A Service cannot be moved. The message says why."""


def kubectl(*arguments: str, body: Object | None = None, retry: tuple[str, ...] = TRANSIENT_ERRORS) -> Object:
    """Runs kubectl, and repeats it for a while if its error contains one of the texts in `retry`."""
    deadline = time.monotonic() + RETRY_SECONDS
    command = ["kubectl", *arguments, "--output=json", "--show-managed-fields", *(["--filename=-"] if body else [])]
    while True:
        result = subprocess.run(command, input=json.dumps(body), capture_output=True, text=True, check=False)
        if result.returncode == 0:
            response: Object = json.loads(result.stdout or "{}")
            return response
        if time.monotonic() > deadline or not any(error in result.stderr for error in retry):
            raise MoveError(result.stderr.strip())
        time.sleep(0.05)


def key(service: Object) -> str:
    return f"{service['metadata']['namespace']}/{service['metadata']['name']}"


def saved_state(service: Object) -> Object | None:
    text = service["metadata"].get("annotations", {}).get(SAVED)
    state: Object | None = json.loads(text) if text else None
    return state


def lies_in(address: str, cidrs: list[str]) -> bool:
    return any(ip_address(address) in ip_network(cidr, strict=False) for cidr in cidrs)


def addresses_in(spec: Object, old: Network) -> list[str]:
    return [address for address in spec.get("clusterIPs", []) if address != "None" and ip_address(address) in old]


def without(fields: Object, *names: str) -> Object:
    return {name: value for name, value in fields.items() if name not in names}


def temporary_metadata(service: Object) -> Object:
    """The labels put the temporary Service into the same pool, and the owner's deletion removes it."""
    metadata = service["metadata"]
    suffix = hashlib.sha256(metadata["uid"].encode()).hexdigest()[:5]
    return {
        "name": f"{metadata['name'][:53]}-old-{suffix}",
        "namespace": metadata["namespace"],
        "labels": metadata.get("labels", {}) | {TEMPORARY: metadata["name"]},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Service", "name": metadata["name"], "uid": metadata["uid"]}],
    }


def under_temporary_name(service: Object, spec: Object) -> Object:
    return {"apiVersion": "v1", "kind": "Service", "metadata": temporary_metadata(service), "spec": spec}


def old_address_spec(spec: Object) -> Object:
    ports = [without(port, "nodePort") for port in spec["ports"]]
    return {name: spec[name] for name in ADDRESS_FIELDS + ROUTING_FIELDS if name in spec} | {"ports": ports}


def new_address_spec(spec: Object, address: str | None) -> Object:
    return without(spec, *ADDRESS_FIELDS) | ({"clusterIP": address} if address else {})


def without_reserved_ports(spec: Object, reserved: set[int]) -> Object:
    """A dry run has the temporary name, which may not have the ports that are reserved for the Service."""
    ports = [without(port, "nodePort") if port.get("nodePort") in reserved else port for port in spec["ports"]]
    others = without(spec, "healthCheckNodePort") if spec.get("healthCheckNodePort") in reserved else spec
    return others | {"ports": ports}


def selects(selector: Object, target: Object) -> bool:
    labels = target["metadata"].get("labels", {})

    def holds(term: Object) -> bool:
        is_found = labels.get(term["key"]) in term["values"] if term.get("values") else term["key"] in labels
        return is_found == (term["operator"] in ("In", "Exists"))

    return selector.get("matchLabels", {}).items() <= labels.items() and all(map(holds, selector.get("matchExpressions", [])))


def is_steered(service: Object, namespace: Object, pools: list[Object], old: Network) -> bool:
    """Whether the Service's pool avoids the old range. A dry run cannot tell, because it gets no address from a pool."""
    for pool in sorted(pools, key=lambda pool: (-pool["spec"].get("priority", 0), pool["metadata"]["name"])):
        rules = pool["spec"]
        listed = [ip_network(cidr, strict=False) for cidr in rules.get("addresses", [])]
        if (
            any(cidr.version == old.version for cidr in listed)
            and selects(rules.get("namespaceSelector", {}), namespace)
            and selects(rules.get("serviceSelector", {}), service)
        ):
            return not any(cidr.overlaps(old) for cidr in listed)
    return False


def check(service: Object, old: Network, address: str | None) -> None:
    """Raises an error if either address would be rejected. Later, the old address would already have been released."""
    spec, metadata = service["spec"], service["metadata"]
    ranges = kubectl("get", "servicecidrs")["items"]
    usable = [cidr for item in ranges if "deletionTimestamp" not in item["metadata"] for cidr in item["spec"]["cidrs"]]
    for needed in spec["clusterIPs"] + ([address] if address else []):
        if not lies_in(needed, usable):
            raise MoveError(f"{needed} is in no ServiceCIDR that allocates; create one that covers it")
    if address and kubectl("get", "ipaddress", address, "--ignore-not-found"):
        raise MoveError(f"{address} is already allocated; choose another address")

    pools = kubectl("get", "servicepools")["items"]
    if not address and not is_steered(service, kubectl("get", "namespace", metadata["namespace"]), pools, old):
        raise MoveError(f"no ServicePool keeps its new address out of {old}; steer new Services first, or pass --to")
    reserved: set[int] = set()
    for pool in pools:
        rules = pool["spec"]
        for held in spec["clusterIPs"]:
            if rules.get("coolDownSeconds") and lies_in(held, rules.get("addresses", [])):
                raise MoveError(f"{held} would cool down; remove it from ServicePool {pool['metadata']['name']} first")
        for reservation in rules.get("reservations", []):
            if key({"metadata": reservation}) == key(service) and "nodePort" in reservation:
                reserved.add(reservation["nodePort"])

    if kubectl("get", "service", temporary_metadata(service)["name"], "-n", metadata["namespace"], "--ignore-not-found"):
        raise MoveError("the temporary Service of an earlier move still exists; delete it first")
    kubectl("create", "--dry-run=server", body=under_temporary_name(service, old_address_spec(spec)))
    moved = without_reserved_ports(new_address_spec(spec, address), reserved)
    try:
        kubectl("create", "--dry-run=server", body=under_temporary_name(service, moved), retry=("failed to allocate IP",))
    except MoveError as error:
        # The Service still has its node ports. kube-apiserver reports that only after the webhook has accepted them.
        if "already allocated" not in str(error):
            raise


def copy_slices(service: Object) -> None:
    """Gives the temporary Service the endpoints of a Service without a selector."""
    metadata = temporary_metadata(service)
    selector = f"{SERVICE_NAME}={service['metadata']['name']}"
    for number, item in enumerate(kubectl("get", "endpointslices", "-n", metadata["namespace"], "-l", selector)["items"]):
        labels = {TEMPORARY: service["metadata"]["name"], SERVICE_NAME: metadata["name"]}
        copy = item | {"metadata": metadata | {"name": f"{metadata['name']}-{number}", "labels": labels}}
        kubectl("apply", "--server-side", body=copy)


def patch(service: Object, kind: str, changes: object) -> Object:
    name, namespace = service["metadata"]["name"], service["metadata"]["namespace"]
    # A quota counts released node ports until its controller has noticed the release.
    retry = (*TRANSIENT_ERRORS, "exceeded quota")
    return kubectl("patch", "service", name, "-n", namespace, f"--type={kind}", "--patch", json.dumps(changes), retry=retry)


def replace_spec(service: Object, spec: Object) -> Object:
    """Fails if another client has changed the spec. Controllers may change the rest of the Service during a move."""
    unchanged = {"op": "test", "path": "/spec", "value": service["spec"]}
    return patch(service, "json", [unchanged, {"op": "replace", "path": "/spec", "value": spec}])


def move(service: Object, old: Network, address: str | None, domain: str) -> Object:
    """Does the steps that remain, and returns the moved Service."""
    temporary = temporary_metadata(service)
    state = saved_state(service)
    if state is None or addresses_in(service["spec"], old):
        check(service, old, address)
        if not service["spec"].get("selector"):
            copy_slices(service)
        state = {"spec": service["spec"], "managedFields": service["metadata"].get("managedFields"), "to": address}
        patch(service, "merge", {"metadata": {"annotations": {SAVED: json.dumps(state)}}})
        # The selector and the ports keep the EndpointSlices as they are.
        kept = {name: value for name, value in old_address_spec(state["spec"]).items() if name in ("selector", "ports")}
        alias = f"{temporary['name']}.{temporary['namespace']}.svc.{domain}"
        service = replace_spec(service, kept | {"type": "ExternalName", "externalName": alias})
        needs_temporary = True
    else:
        needs_temporary = not kubectl("get", "service", temporary["name"], "-n", temporary["namespace"], "--ignore-not-found")

    if service["spec"]["type"] == "ExternalName":
        if needs_temporary:
            kubectl("create", body=under_temporary_name(service, old_address_spec(state["spec"])))
        service = replace_spec(service, new_address_spec(state["spec"], address or state["to"]))
    # The fields get their owners back, so that the next server-side apply does not conflict with this script.
    return patch(service, "merge", {"metadata": {"annotations": {SAVED: None}, "managedFields": state["managedFields"]}})


def select(services: list[Object], old: Network, names: list[str]) -> list[Object]:
    """Returns the Services to move, starting with any whose move was interrupted."""
    if unknown := set(names) - {key(service) for service in services}:
        raise MoveError(f"no such Service: {', '.join(sorted(unknown))}; write NAMESPACE/NAME")
    selected: list[Object] = []
    for service in services:
        if names and key(service) not in names:
            continue
        if saved_state(service):
            selected.insert(0, service)
        elif not addresses_in(service["spec"], old) or TEMPORARY in service["metadata"].get("labels", {}):
            continue
        elif key(service) == "default/kubernetes":
            print("default/kubernetes stays, because only kube-apiserver's flag moves it")
        elif service["spec"]["type"] == "LoadBalancer" and not names:
            print(f"{key(service)} stays, because it can lose its external address; name it to move it")
        else:
            selected.append(service)
    return selected


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=ip_network, metavar="CIDR", help="the range to leave")
    parser.add_argument("names", nargs="*", metavar="NAMESPACE/NAME", help="default: all Services but LoadBalancers")
    parser.add_argument("--to", type=ip_address, metavar="ADDRESS", help="the new address of the one named Service")
    parser.add_argument("--cluster-domain", default="cluster.local", help="default: %(default)s")
    arguments = parser.parse_args()
    if arguments.to and (len(arguments.names) != 1 or arguments.to in arguments.old):
        parser.error("--to needs the name of one Service, and an address outside the range")
    address = str(arguments.to) if arguments.to else None

    subject = ""
    try:
        for listed in select(kubectl("get", "services", "--all-namespaces")["items"], arguments.old, arguments.names):
            subject = f"{key(listed)}: "
            service = kubectl("get", "service", listed["metadata"]["name"], "-n", listed["metadata"]["namespace"])
            spec = move(service, arguments.old, address, arguments.cluster_domain)["spec"]
            if addresses_in(spec, arguments.old):
                raise MoveError("its new address is in the old range too; delete its temporary Service, and pass --to")
            print(f"{key(service)} moved to {', '.join(spec['clusterIPs'])}", flush=True)
    except (MoveError, OSError, KeyboardInterrupt) as error:
        print(f"error: {subject}{str(error) or 'interrupted'}", file=sys.stderr)
        print("Run the same command again to continue.", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
