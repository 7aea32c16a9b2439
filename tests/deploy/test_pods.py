"""The Helm chart's pods in the built image, installed and upgraded by Helm through a real control plane."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.deploy.chart_values import CONNECTOR, OUTSIDE, PAGES, PROGRAM, SECURE_NODES, VALUES
from tests.support.deploy.containers import IPV4, IPV6, Container, Network
from tests.support.deploy.image import Image
from tests.support.deploy.kubelet import MACHINES, Kubelet
from tests.support.deploy.kubernetes import CHART, CORE, NAME, NAMESPACE, RELEASE, ControlPlane
from tests.support.deploy.visits import NO_SCHEMAS, console_page, has_record, wait_for_page, write_record
from tests.support.security.certificates import OURS, authority, issued

pytestmark = [pytest.mark.prove, pytest.mark.timeout(1800)]

NODES = [f"{NAME}-{number}" for number in range(3)]
REGISTRY = f"{NAME}-registry.{NAMESPACE}"
PASSWORD = "a-secret"
UPGRADE = ("upgrade", RELEASE, str(CHART), "--reuse-values", "--wait")
COLLECTOR_SETUP = (
    "user create collector --password-file -",
    "acl create allow User:collector write,create,describe-configs on topic container-logs",
    f"acl create allow User:collector read,write,create,describe-configs on topic {NAME}-logs-offsets",
    f"acl create allow User:collector write on transactional-id prefixed {NAME}-logs-",
)


@pytest.fixture
def api(tmp_path: Path) -> Iterator[ControlPlane]:
    """A control plane with the secrets that the values name. The certificate has the names that NOTES.txt asks for."""
    hosts = f"{NAME}.{NAMESPACE}", f"*.{NAME}-nodes.{NAMESPACE}.svc", "*.example.org"
    pair = issued("node", *hosts, REGISTRY, f"*.{NAME}-registries.{NAMESPACE}.svc")
    secrets = {
        "certificate": {"tls.key": pair.key, "tls.crt": pair.certificate, "ca.crt": authority(OURS).certificate},
        "users": {"password": PASSWORD.encode()},
        "collector": {"username": b"collector", "password": b"its-secret"},
    }
    with ControlPlane(tmp_path) as started:
        for name, files in secrets.items():
            data = {key: base64.b64encode(value).decode() for key, value in files.items()}
            started.request("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "data": data})
        yield started


@pytest.fixture
def kubelet(built_image: Image, api: ControlPlane, network: Network) -> Kubelet:
    return Kubelet(api, network, built_image)


def broker_hosts(node: Container, **environment: str) -> list[str]:
    brokers = json.loads(node.output("moldau", "cluster", "brokers", "--output", "json", **environment))
    return sorted(broker["host"] for broker in brokers)


def uninstall(kubelet: Kubelet) -> None:
    """Remove the release, and require that each running container ends with 0."""
    kubelet.exit_codes.clear()
    pods = list(kubelet.containers)
    kubelet.helm("uninstall", RELEASE)
    kubelet.run_until(lambda: not kubelet.containers)
    assert kubelet.exit_codes == {pod: [0] for pod in pods}


def test_three_nodes_keep_a_record_through_the_manuals_upgrade(api: ControlPlane, kubelet: Kubelet) -> None:
    kubelet.helm("install", *api.chart_arguments(VALUES["as it is"]), "--wait")
    node = kubelet.containers[NODES[0]]
    node.output("moldau", "cluster", "health")
    assert len(broker_hosts(node)) == 3
    write_record(node)
    assert node.call("touch", "/etc/moldau/file").returncode != 0, "the root file system is read-only"
    kubelet.helm(*UPGRADE, "--set=storage.format=never")
    assert list(kubelet.exit_codes.items()) == [(name, [0]) for name in reversed(NODES)]
    node = kubelet.containers[NODES[2]]
    node.output("moldau", "cluster", "health")
    assert has_record(node)
    uninstall(kubelet)


def test_three_nodes_keep_a_record_when_tls_and_logins_are_turned_on(api: ControlPlane, kubelet: Kubelet) -> None:
    kubelet.helm("install", *api.chart_arguments(VALUES["as it is"]), "--wait")
    write_record(kubelet.containers[NODES[0]])
    secure = api.chart_arguments({**SECURE_NODES, "changeProtocolTo": "SASL_SSL"})
    kubelet.helm("upgrade", *secure)
    nodes = f"app.kubernetes.io/instance={RELEASE},app.kubernetes.io/component=node"
    assert api.run("kubectl", "delete", "pod", "--wait=false", "-l", nodes).returncode == 0
    kubelet.helm(*UPGRADE, "--set=changeProtocolTo=")
    node = kubelet.containers[NODES[0]]
    assert "security.protocol=SASL_SSL" in node.output("cat", "/tmp/client.properties")
    node.output("moldau", "cluster", "health")
    assert has_record(node)
    uninstall(kubelet)


@pytest.mark.parametrize("network", [IPV6], indirect=True)
def test_the_pods_reach_each_other_with_only_ipv6(api: ControlPlane, kubelet: Kubelet, network: Network) -> None:
    kubelet.helm("install", *api.chart_arguments(VALUES["IPv6"]))
    kubelet.run_until(lambda: NODES[0] in kubelet.containers)
    node = kubelet.containers[NODES[0]]
    kubelet.run_until(lambda: node.call("moldau", "topic", "create", "views", "--partitions=4").returncode == 0)
    kubelet.helm(*UPGRADE)
    node.output("moldau", "produce", "views", text='{"page": "docs"}\n' * 2)
    described = node.output("moldau", "cluster", "config", "1", "--output", "json")
    assert f"EXTERNAL://[{network.host_address}]:30021" in described

    # One pod of each pair must pass the request on to the other.
    for pod in kubelet.containers_of(f"{NAME}-program-"):
        wait_for_page(node, f"http://[{pod.address}]:8084/tables/per-page/docs", '"views":2')
    as_json = ["-H", "Content-Type: application/json", "-d"]
    for pod in kubelet.containers_of(f"{NAME}-registry-"):
        schema = json.dumps({"schema": '"string"'})
        wait_for_page(node, f"http://[{pod.address}]:8081/subjects/{pod.address}/versions", '"id":1', *as_json, schema)
    connector = f"http://{NAME}-connect:8083/connectors/lines"
    wait_for_page(node, f"{connector}/config", "lines", "-X", "PUT", *as_json, CONNECTOR)
    assert '"worker_id":"[fd00:89::' in wait_for_page(node, f"{connector}/status", '"RUNNING"')
    uninstall(kubelet)


@pytest.mark.parametrize(
    ("network", "families"), [(IPV4, []), (IPV4, ["IPv4", "IPv6"]), (IPV6, ["IPv6", "IPv4"])], indirect=["network"]
)
def test_a_cluster_with_logins_serves_the_rest(
    api: ControlPlane, kubelet: Kubelet, families: list[str], tmp_path: Path
) -> None:
    kubelet.helm("install", *api.chart_arguments({**VALUES["everything"], "ipFamilies": families}), "--wait")
    node = kubelet.containers[NODES[1]]
    node.output("moldau", "user", "create", "alice", "--generate")
    write_record(node)
    outside = [OUTSIDE.replace("{id}", str(number)) for number in range(3)]
    assert broker_hosts(node, MOLDAU_BOOTSTRAP=f"{outside[2]}:9094") == outside
    assert has_record(node, MOLDAU_BOOTSTRAP=f"{outside[2]}:9094")

    trust = ["--cacert", str(tmp_path / "ca.crt")]
    login = [*trust, "-u", f"admin:{PASSWORD}"]
    assert node.get(f"https://{REGISTRY}:8081/subjects", *trust).endswith("401")
    wait_for_page(node, f"https://{REGISTRY}:8081/subjects", "[]", *login)
    wait_for_page(node, f"http://{NAME}-connect:8083/connectors/lines/status", '"RUNNING"')
    for path, text in (("schemas", NO_SCHEMAS), ("connectors", ">lines<")):
        assert text in console_page(node, f"http://{NAME}-console:8080", path, PASSWORD, tmp_path)
    # One of the registries must forward the write to the other.
    schema = ["-H", "Content-Type: application/json", "-d", json.dumps({"schema": '"string"'})]
    for number in range(2):
        url = f"https://{NAME}-registry-{number}.{NAME}-registries.{NAMESPACE}.svc:8081/subjects/s{number}/versions"
        wait_for_page(node, url, '"id":1', *login, *schema)
    uninstall(kubelet)


def test_scaling_down_drains_nodes_and_scaling_up_adds_them_again(api: ControlPlane, kubelet: Kubelet) -> None:
    # With `always` and fixed numbers of copies, the upgrades restart no node.
    values = {
        **VALUES["one controller"],
        "storage": {"format": "always"},
        "config": {"default.replication.factor": 1, "min.insync.replicas": 1},
    }
    kubelet.helm("install", *api.chart_arguments(values), "--wait")
    node = kubelet.containers[NODES[0]]
    node.output("moldau", "topic", "create", "orders", "--partitions=3")
    for partition in range(3):
        node.output("moldau", "produce", "orders", f"--partition={partition}", text="an order\n")
    kubelet.helm(*UPGRADE, "--set=replicas=1")
    kubelet.run_until(lambda: list(kubelet.containers) == NODES[:1])
    # The nodes that left and both runs of the Job have ended by themselves.
    assert [codes[0] for codes in kubelet.exit_codes.values()] == [0] * 4
    assert len(broker_hosts(node)) == 1
    assert node.output("moldau", "consume", "orders", "--exit").count("an order") == 3
    kubelet.helm(*UPGRADE, "--set=replicas=2")
    node.output("moldau", "topic", "create", "both", "--replication-factor=2")  # the second node is not cordoned

    # Only a new pod joins again. A restarted container does not.
    node.output("moldau", "topic", "delete", "both", "--yes")
    kubelet.exit_codes.clear()
    node.output("moldau", "cluster", "leave", "1", "--yes")
    kubelet.run_until(lambda: len(kubelet.exit_codes[NODES[1]]) == 2)
    assert kubelet.exit_codes == {NODES[1]: [0, 0]}
    assert len(broker_hosts(node)) == 1


def test_a_program_is_updated_pod_by_pod_and_rebuilt_in_one_pod(api: ControlPlane, kubelet: Kubelet) -> None:
    pods = [f"{NAME}-program-pages-{number}" for number in range(2)]
    row = f"http://{NAME}-program-pages:8084/tables/per-page/docs"

    def deploy(*options: str, **program: object) -> None:
        values = {
            **VALUES["one node"],
            "storage": {"format": "always"},
            "programs": {"pages": {**PROGRAM, **program}},
        }
        kubelet.exit_codes.clear()
        kubelet.helm("upgrade", "--install", *api.chart_arguments(values), *options)

    deploy()
    kubelet.run_until(lambda: NODES[0] in kubelet.containers)
    node = kubelet.containers[NODES[0]]
    kubelet.run_until(lambda: node.call("moldau", "topic", "create", "views", "--partitions=4").returncode == 0)
    node.output("moldau", "produce", "views", text='{"page": "docs"}\n' * 2)
    deploy("--wait")
    wait_for_page(node, row, '"views":2')

    deploy("--wait", settings={"commit.interval.ms": 200})
    assert list(kubelet.exit_codes.items()) == [(name, [0]) for name in reversed(pods)]
    for name in pods:
        assert '"views":2' in node.get(f"http://{kubelet.containers[name].address}:8084/tables/per-page/docs")

    # An edit that needs a rebuild stops the update at its first pod, and the other pod keeps serving.
    edited = {"pages.py": PAGES.replace("views=count()", "visits=count(), views=count()")}
    deploy(files=edited)
    kubelet.run_until(lambda: any(kubelet.exit_codes[pods[1]]))
    assert pods[0] not in kubelet.exit_codes
    assert '"views":2' in node.get(row)
    deploy("--wait", files=edited, replicas=1, args=["--rebuild"])
    wait_for_page(node, row, '"visits":2')
    deploy("--wait", files=edited)
    assert '"visits":2' in node.get(f"http://{kubelet.containers[pods[1]].address}:8084/tables/per-page/docs")
    uninstall(kubelet)


def test_collectors_send_all_logs_but_their_own_and_workers_share_connectors(
    api: ControlPlane, kubelet: Kubelet
) -> None:
    values = {**VALUES["logs and workers"], "storage": {"format": "always"}}
    kubelet.helm("install", *api.chart_arguments(values), "--set=logs.enabled=false", "--wait")
    node = kubelet.containers[NODES[0]]
    for command in COLLECTOR_SETUP:
        node.output("moldau", *command.split(), text="its-secret\n")
    kubelet.helm(*UPGRADE, "--set=logs.enabled=true")
    (collector, *_) = [name for name in kubelet.containers if name.startswith(f"{NAME}-logs-")]
    for machine in MACHINES:
        for pod in (collector, "web"):
            folder = kubelet.host_path(machine, "/var/log/pods") / f"{NAMESPACE}_{pod}_1/main"
            folder.mkdir(parents=True)
            (folder / "0.log").write_text("2026-12-26T10:15:00Z stdout F hello\n")

    def origins() -> list[tuple[str, str]]:
        lines = re.findall(r"\{.*\}", node.call("moldau", "consume", "container-logs", "--exit").stdout)
        return sorted((record["node"], record["pod"]) for record in map(json.loads, lines))

    kubelet.run_until(lambda: len(origins()) >= 2)
    assert origins() == [("north", "web"), ("south", "web")]
    first, second = kubelet.containers_of(f"{NAME}-connect-")
    put = ["-H", "Content-Type: application/json", "-X", "PUT", "-d", CONNECTOR]
    wait_for_page(first, "http://localhost:8083/connectors/lines/config", "lines", *put)
    wait_for_page(second, "http://localhost:8083/connectors/lines/status", '"RUNNING"')
    uninstall(kubelet)
