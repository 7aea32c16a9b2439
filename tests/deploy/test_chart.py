"""The Helm chart: linted, valid for Kubernetes, and its pods' processes run as they are rendered."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml

from tests.deploy.test_compose import NO_SCHEMAS, console_page, get
from tests.support import foreign
from tests.support.deploy import containers
from tests.support.deploy.containers import PATIENCE_S, Container, Network
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.security.certificates import authority, issued
from tests.support.waiting import wait_until

pytestmark = pytest.mark.prove  # Helm takes minutes to build

CHART = DEPLOY / "helm" / "moldau"
NAMESPACE, NAME = "streaming", "my-moldau"
NODES = f"{NAME}-nodes.{NAMESPACE}.svc"
REGISTRIES = f"{NAME}-registries.{NAMESPACE}.svc"
CONNECTOR = json.dumps({"name": "lines", "connector.class": "FileStreamSource", "file": "/etc/hosts", "topic": "lines"})
OUTSIDE = "node-{id}.example.org"
SECURE: dict[str, Any] = {
    "tls": {"enabled": True, "secretName": "certificate"},
    "sasl": {"enabled": True, "secretName": "users"},
    "config": {"min.insync.replicas": 2, "auto.create.topics.enable": True},
    "external": {"enabled": True, "host": OUTSIDE},
    "registry": {"enabled": True, "replicas": 1, "ingress": {"host": "schemas.example.org"}},
    "console": {"enabled": True},
    "connect": {"enabled": True, "connectors": {"lines.json": CONNECTOR}},
}
SECURE_NODES = {"tls": SECURE["tls"], "sasl": SECURE["sasl"]}
BALANCER = "MOLDAU_MOLDAU_BALANCER_ENABLE"
VALUES: dict[str, dict[str, Any]] = {
    "as it is": {},
    "one node": {"replicas": 1, "controllers": 1},
    "brokers behind the controllers": {"replicas": 5, "storage": {"storageClassName": "fast"}, "spreadBy": ""},
    "three secure nodes": {"replicas": 3, "controllers": 1, "storage": {"format": "always"}, **SECURE_NODES},
    "scaled down": {"replicas": 1, "controllers": 1, "scaleDown": {"throttle": "50MB"}, **SECURE_NODES},
    "everything": {**SECURE, "metrics": {"podMonitor": True}},
    "registry without https": {**SECURE, "registry": {"enabled": True, "https": False}},
    "logs and workers": {
        "replicas": 1,
        "controllers": 1,
        "sasl": SECURE["sasl"],
        "connect": {"enabled": True, "cluster": True, "replicas": 2},
        "logs": {"enabled": True, "loginSecretName": "collector", "config": {"parser": "auto", "batch.size": 1000000}},
    },
    "logs of Docker": {"logs": {"enabled": True, "runAsRoot": True, "extraHostPaths": ["/var/lib/docker/containers"]}},
    "without logins": {"console": {"enabled": True}, "registry": {"enabled": True}},
    "a company's cluster": {
        "fullnameOverride": "my-moldau",
        "clusterId": "MkU3OEVBNTcwNTJENDM2Qk",
        "storage": {"format": "never"},
        "config": {"log.retention.hours": 168, "log.segment.bytes": 1073741824, "compression.type": "zstd"},
        "external": {"enabled": True, "type": "NodePort", "port": 30092},
        "sasl": {"enabled": True, "secretName": "logins", "secretKey": "admin-password"},
        "affinity": {
            "podAntiAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": [
                    {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "moldau"}}}
                ]
            }
        },
        "topologySpreadConstraints": [
            {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
        ],
        "priorityClassName": "important",
        "serviceAccountName": "streaming",
        "podLabels": {"team": "data"},
        "extraEnv": [{"name": "TZ", "value": "Europe/Berlin"}],
        "extraVolumes": [{"name": "plugins", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "plugins", "mountPath": "/plugins"}],
        "metrics": {"podMonitor": True, "alerts": True, "dashboards": True, "labels": {"release": "monitoring"}},
        "console": {
            "enabled": True,
            "ingress": {"host": "kafka.example.org", "path": "/console", "className": "nginx"},
        },
        "registry": {"enabled": True, "ingress": {"host": "schemas.example.org", "tlsSecretName": "schemas"}},
    },
}
COLLECTOR_SETUP = (
    "user create collector --password-file -",
    "acl create allow User:collector write,create,describe-configs on topic container-logs",
    f"acl create allow User:collector read,write,create,describe-configs on topic {NAME}-logs-offsets",
    f"acl create allow User:collector write on transactional-id prefixed {NAME}-logs-",
)
OPERATORS = ("PodMonitor", "PrometheusRule")  # Prometheus Operator's: their schemas are not Kubernetes' own


def helm(command: str, *arguments: str, values: Mapping[str, Any]) -> subprocess.CompletedProcess[str]:
    line, place = foreign.command("helm", command, str(CHART), NAMESPACE, *arguments)
    return subprocess.run(
        line, cwd=place, input=yaml.safe_dump(dict(values)), capture_output=True, text=True, timeout=100
    )


@cache
def manifests(name: str) -> list[dict[str, Any]]:
    done = helm("template", "my", values=VALUES[name])
    assert done.returncode == 0, done.stderr
    return [each for each in yaml.safe_load_all(done.stdout) if each]


def upgraded(live: dict[str, Any], values: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """The manifests of an upgrade by kind, while the StatefulSet `live` exists."""
    done = helm("template", "my", json.dumps(live), values=values)
    assert done.returncode == 0, done.stderr
    return {each["kind"]: each for each in yaml.safe_load_all(done.stdout) if each}


def only(name: str, kind: str, ending: str = "") -> dict[str, Any]:
    (found,) = [
        each for each in manifests(name) if each["kind"] == kind and each["metadata"]["name"] == f"{NAME}{ending}"
    ]
    return found


@pytest.mark.parametrize("name", VALUES)
def test_the_chart_passes_helm_lint_and_kubernetes_validation(name: str) -> None:
    done = helm("lint", values=VALUES[name])
    assert done.returncode == 0, done.stdout + done.stderr
    for manifest in manifests(name):
        if manifest["kind"] not in OPERATORS:
            kubernetes_validate.validate(manifest, kubernetes_validate.latest_version(), strict=True)


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ({"replicas": 2}, "replicas (2) must not be less than controllers (3)"),
        ({"tls": {"enabled": True}}, "tls.enabled needs tls.secretName"),
        ({"sasl": {"enabled": True}}, "sasl.enabled needs sasl.secretName"),
        ({"connect": {"enabled": True}}, "connect.enabled needs connect.connectors"),
        ({"connect": {**SECURE["connect"], "replicas": 2}}, "needs connect.cluster"),
        ({"connect": {**SECURE["connect"], "replicas": 2, "cluster": True}}, "cannot have connect.connectors"),
        ({"logs": {"enabled": True}, "sasl": SECURE["sasl"]}, "needs logs.loginSecretName"),
        ({"logs": {"enabled": True, "config": {"file.exclude": "a"}}}, "use logs.exclude"),
        ({"external": {"enabled": True}}, "external.enabled needs external.host"),
        ({"external": {"enabled": True, "host": "kafka.example.org"}}, "must have {id}"),
        ({"external": {"enabled": True, "type": "NodePort"}}, "must be 30000 or more"),
        ({"console": {"enabled": True, "ingress": {"host": "a.example.org"}}}, "console.ingress needs sasl.enabled"),
        # What other charts call it.
        ({"replicaCount": 5}, "'replicaCount' not allowed"),
        ({"storage": {"class": "fast"}}, "'class' not allowed"),
    ],
)
def test_invalid_values_are_rejected_with_a_message(values: dict[str, Any], said: str) -> None:
    done = helm("template", "my", values=values)
    assert done.returncode != 0
    assert said in done.stderr


def variables(name: str) -> dict[str, str]:
    (container,) = only(name, "StatefulSet")["spec"]["template"]["spec"]["containers"]
    return {each["name"]: each["value"] for each in container["env"] if "value" in each}


def test_records_have_as_many_copies_as_there_are_nodes_for() -> None:
    def copies(name: str) -> tuple[str, str]:
        found = variables(name)
        return found["MOLDAU_DEFAULT_REPLICATION_FACTOR"], found["MOLDAU_MIN_INSYNC_REPLICAS"]

    assert copies("one node") == ("1", "1")
    assert copies("as it is") == copies("brokers behind the controllers") == ("3", "2")


def test_an_update_changes_nothing_that_kubernetes_or_the_volumes_keep() -> None:
    """Kubernetes refuses other changes of a StatefulSet than these; a volume refuses another cluster's id."""
    mutable = {"replicas", "template", "persistentVolumeClaimRetentionPolicy"}

    def kept(name: str) -> dict[str, Any]:
        return {key: value for key, value in only(name, "StatefulSet")["spec"].items() if key not in mutable}

    assert kept("as it is") == kept("everything") == kept("without logins") == kept("a company's cluster")
    assert variables("as it is")["CLUSTER_ID"] == variables("everything")["CLUSTER_ID"]
    assert variables("a company's cluster")["CLUSTER_ID"] == "MkU3OEVBNTcwNTJENDM2Qk"


def test_controllers_format_only_where_the_values_allow_it() -> None:
    assert variables("as it is")["MOLDAU_AUTO_FORMAT_ENABLE"] == "true"
    assert variables("a company's cluster")["MOLDAU_AUTO_FORMAT_ENABLE"] == "false"


def test_the_balancer_is_on_for_new_installations_and_an_upgrade_does_not_change_it() -> None:
    def balancer(nodes: dict[str, Any]) -> list[str]:
        return [
            each["value"]
            for each in nodes["spec"]["template"]["spec"]["containers"][0]["env"]
            if each["name"] == BALANCER
        ]

    new, earlier = only("as it is", "StatefulSet"), only("a company's cluster", "StatefulSet")
    assert (balancer(new), balancer(earlier)) == (["true"], [])
    assert balancer(upgraded(new, {})["StatefulSet"]) == ["true"]
    assert balancer(upgraded(earlier, {})["StatefulSet"]) == []
    assert balancer(upgraded(earlier, {"config": {"moldau.balancer.enable": True}})["StatefulSet"]) == ["true"]
    assert balancer(upgraded(new, {"config": {"moldau.balancer.enable": False}})["StatefulSet"]) == ["false"]


def test_only_an_upgrade_that_lowers_the_replicas_drains() -> None:
    live = only("brokers behind the controllers", "StatefulSet")
    assert "Job" not in {each["kind"] for each in manifests("as it is")}
    assert "Job" not in upgraded(live, {"replicas": 5, "image": {"tag": "next"}})
    assert "Job" not in upgraded(live, {"replicas": 6})
    assert "lifecycle" not in live["spec"]["template"]["spec"]["containers"][0]
    job = upgraded(live, {"replicas": 3})["Job"]
    kubernetes_validate.validate(job, kubernetes_validate.latest_version(), strict=True)
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,post-upgrade"
    assert "for id in 4 3; do\n    moldau cluster leave" in job["spec"]["template"]["spec"]["containers"][0]["args"][0]


def test_a_node_that_returns_during_a_scale_down_is_removed_again(tmp_path: Path) -> None:
    job = upgraded(only("brokers behind the controllers", "StatefulSet"), {"replicas": 3})["Job"]
    script = job["spec"]["template"]["spec"]["containers"][0]["args"][0]
    fake = """moldau() {
      if [ "$2" = leave ]; then echo "$3"; fi
      if [ "$2" = brokers ]; then echo " 0  a  9092"; [ -e listed ] || echo " 4  e  9092"; touch listed; fi
    }
    """
    command = ["sh", "-euc", fake + script[script.index("# So that") :]]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True, timeout=30)
    assert done.stdout.split() == ["4", "3", "4", "3"]


def test_a_node_that_was_down_at_a_scale_down_may_return_with_its_pod() -> None:
    (container,) = only("brokers behind the controllers", "StatefulSet")["spec"]["template"]["spec"]["containers"]
    assert "export MOLDAU_REJOIN_ENABLE=true\n" in container["args"][0]


def test_alerts_and_dashboards_are_those_of_the_folder() -> None:
    rules = only("a company's cluster", "PrometheusRule")
    assert rules["metadata"]["labels"]["release"] == "monitoring"
    assert rules["spec"] == yaml.safe_load((DEPLOY / "alerts.yml").read_text())
    boards = {
        key: value
        for each in manifests("a company's cluster")
        if each["metadata"]["labels"].get("grafana_dashboard")
        for key, value in each["data"].items()
    }
    assert boards == {path.name: path.read_text() for path in (DEPLOY / "grafana" / "dashboards").iterdir()}


def test_no_process_has_more_rights_than_it_needs() -> None:
    for manifest in manifests("everything") + manifests("logs and workers"):
        if manifest["kind"] in ("StatefulSet", "Deployment", "DaemonSet"):
            pod = manifest["spec"]["template"]["spec"]
            assert pod["securityContext"]["runAsNonRoot"]
            assert not pod["automountServiceAccountToken"]
            for each in pod["containers"]:
                assert each["securityContext"]["readOnlyRootFilesystem"]
                assert each["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_the_log_collector_runs_on_every_machine_and_only_reads_it() -> None:
    pod = only("logs of Docker", "DaemonSet", "-logs")["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    hosts = {each["name"]: each["hostPath"]["path"] for each in pod["volumes"] if "hostPath" in each}
    mounts = [(each["mountPath"], each["readOnly"]) for each in container["volumeMounts"] if each["name"] in hosts]
    assert mounts == [(path, True) for path in hosts.values()]
    assert list(hosts.values()) == ["/var/log/pods", "/var/lib/docker/containers"]
    assert pod["tolerations"] == [{"operator": "Exists"}]
    assert pod["securityContext"]["runAsUser"] == 0
    assert "runAsNonRoot" not in pod["securityContext"]
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert only("logs of Docker", "StatefulSet")["spec"]["template"]["spec"]["securityContext"]["runAsNonRoot"]
    assert "ADMIN_PASSWORD" not in json.dumps(only("logs and workers", "DaemonSet", "-logs"))


def test_workers_form_a_cluster_only_on_demand() -> None:
    for name, replicas in (("everything", 1), ("logs and workers", 2)):
        assert only(name, "Deployment", "-connect")["spec"]["replicas"] == replicas
        settings = only(name, "ConfigMap", "-connect")["data"]["worker.properties"]
        assert ("config.storage.topic" in settings) == (replicas > 1)


def test_an_ingress_speaks_to_the_registry_as_it_serves() -> None:
    for name, scheme in (("everything", "https"), ("a company's cluster", "http")):
        ingress = only(name, "Ingress", "-registry")
        (port,) = only(name, "Service", "-registry")["spec"]["ports"]
        (path,) = ingress["spec"]["rules"][0]["http"]["paths"]
        assert path["backend"]["service"]["port"]["name"] == port["name"] == scheme
        annotations = ingress["metadata"].get("annotations", {})
        assert annotations.get("nginx.ingress.kubernetes.io/backend-protocol", "HTTP") == scheme.upper()


@pytest.mark.parametrize("name", ["registry without https", "a company's cluster", "without logins"])
def test_the_registry_serves_http_without_tls_or_on_demand(name: str) -> None:
    assert "--certificate" not in json.dumps(only(name, "Deployment", "-registry"))
    assert f"--registry http://{NAME}-registry:8081" in json.dumps(only(name, "Deployment", "-console"))


class Pods:
    """The pods of the chart, with secrets that somebody made, as a kubelet starts them."""

    def __init__(self, network: Network, name: str, secrets: Mapping[str, Mapping[str, bytes]]) -> None:
        self._network = network
        self._name = name
        self._secrets = secrets
        self._folders: dict[str, Path] = {}
        self._commands: dict[Container, tuple[list[str], dict[str, str]]] = {}

    def nodes(self) -> list[Container]:
        found = only(self._name, "StatefulSet")
        made = []
        for index in range(found["spec"]["replicas"]):
            own = f"{NAME}-{index}"
            # The service leads to any of them.
            names = [
                own,
                f"{own}.{NODES}",
                OUTSIDE.replace("{id}", str(index)),
                *([NAME, f"{NAME}.{NAMESPACE}"] if index == 0 else []),
            ]
            made.append(self._start(found, names, str(index)))
        return made

    def registry(self) -> Container:
        """The first one, if they serve https."""
        found = only(self._name, "StatefulSet", "-registry")
        service = only(self._name, "Service", found["spec"]["serviceName"].removeprefix(NAME))["metadata"]["name"]
        own = f"{NAME}-registry-0"
        return self._start(found, [own, f"{own}.{service}.{NAMESPACE}.svc", f"{NAME}-registry.{NAMESPACE}"])

    def deployment(self, component: str, replica: str = "") -> Container:
        found = only(self._name, "Deployment", f"-{component}")
        return self._start(found, [f"{NAME}-{component}{replica}"])

    def collector(self, machine: str) -> tuple[Container, Path]:
        """The DaemonSet's pod, and its machine's /var/log/pods."""
        own = f"{NAME}-logs-{machine}"
        return self._start(only(self._name, "DaemonSet", "-logs"), [own], machine), self._folders[f"{own}-host-0"]

    def _start(self, found: dict[str, Any], names: list[str], index: str = "") -> Container:
        pod = found["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        volumes = {each["name"]: each for each in pod["volumes"]}
        mounts = {
            each["mountPath"]: self._volume(f"{names[0]}-{each['name']}", volumes.get(each["name"], {}))
            for each in container["volumeMounts"]
        }
        made = self._network.add(*names, mounts=mounts)
        fields = {
            "metadata.name": names[0],
            "metadata.labels['apps.kubernetes.io/pod-index']": index,
            "spec.nodeName": index,
            "status.podIP": made.address,
            "status.hostIP": made.address,
        }
        variables: dict[str, str] = {}
        for each in container["env"]:
            source = each.get("valueFrom", {})
            if "fieldRef" in source:
                value = fields[source["fieldRef"]["fieldPath"]]
            elif "secretKeyRef" in source:
                value = self._secrets[source["secretKeyRef"]["name"]][source["secretKeyRef"]["key"]].decode()
            else:
                value = re.sub(r"\$\((\w+)\)", lambda match: variables.get(match[1], match[0]), each["value"])
            variables[each["name"]] = value
        self._commands[made] = [*container["command"], *container["args"]], variables
        self.restart(made)
        return made

    def restart(self, container: Container, *, in_new_pod: bool = False) -> None:
        """Run its command. A new pod has an empty /tmp."""
        if in_new_pod:
            for path in self._folders[f"{container.names[0]}-tmp"].iterdir():
                path.unlink()
        container.start(*self._commands[container])

    def job(self, found: dict[str, Any]) -> Container:
        return self._start(found, [found["metadata"]["name"]])

    def _volume(self, name: str, volume: dict[str, Any]) -> Path:
        folder = self._folders[name] = self._network.folder(name)
        files: Mapping[str, bytes] = {}
        if "secret" in volume:
            files = self._secrets[volume["secret"]["secretName"]]
            if "items" in volume["secret"]:
                files = {each["path"]: files[each["key"]] for each in volume["secret"]["items"]}
        elif "configMap" in volume:
            ending = volume["configMap"]["name"].removeprefix(NAME)
            files = {key: value.encode() for key, value in only(self._name, "ConfigMap", ending)["data"].items()}
        for key, value in files.items():
            (folder / key).write_bytes(value)
        return folder


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_three_nodes_form_a_cluster_with_logins_and_serve_the_rest(tmp_path: Path) -> None:
    containers.need()
    hosts = f"{NAME}.{NAMESPACE}", f"*.{NODES}", "*.example.org", f"{NAME}-registry.{NAMESPACE}", f"*.{REGISTRIES}"
    made = issued("node", *hosts)
    certificate = {"tls.key": made.key, "tls.crt": made.certificate, "ca.crt": authority("test authority").certificate}
    with Network(tmp_path) as network:
        pods = Pods(network, "everything", {"certificate": certificate, "users": {"password": b"a-secret"}})
        nodes = pods.nodes()
        for node in nodes:
            wait_until(lambda node=node: _is_ready(node), "a node is ready", timeout_s=PATIENCE_S)  # type: ignore[misc]
        found = variables("everything")
        administrator = {name: found[name] for name in ("MOLDAU_BOOTSTRAP", "MOLDAU_COMMAND_CONFIG")}
        said = nodes[1].call("moldau", "user", "create", "alice", "--generate", **administrator)
        assert said.returncode == 0, said.stderr
        registry = pods.registry()
        console, connect = (pods.deployment(each) for each in ("console", "connect"))
        trust = ["--cacert", "/etc/moldau/tls/ca.crt"]
        schemas, login = f"https://{NAME}-registry.{NAMESPACE}:8081/subjects", ["-u", "admin:a-secret"]
        wait_until(
            lambda: get(console, schemas, *trust, *login) == "[]200", "the registry answers", timeout_s=PATIENCE_S
        )
        # Other registries reach it by the name that it advertises.
        assert f"https://$POD_NAME.{REGISTRIES}:8081" in json.dumps(only("everything", "StatefulSet", "-registry"))
        assert get(console, f"https://{registry.names[0]}.{REGISTRIES}:8081/subjects", *trust).endswith("401")
        wait_until(
            lambda: get(registry, f"http://{NAME}-console:8080/")[-3:] in ("200", "303"),
            "the console answers",
            timeout_s=PATIENCE_S,
        )
        status = f"http://{NAME}-connect:8083/connectors/lines/status"
        wait_until(lambda: '"RUNNING"' in get(console, status), "the connector runs", timeout_s=PATIENCE_S)
        assert connect.running
        for path, shown in (("schemas", NO_SCHEMAS), ("connectors", ">lines<")):
            page = console_page(registry, f"http://{NAME}-console:8080", path, "a-secret", f"/tmp/cookies-{path}")
            assert shown in page, page
        # The registry's login is the administrator's.
        client = {"MOLDAU_BOOTSTRAP": f"{NAME}.{NAMESPACE}:9092", "MOLDAU_COMMAND_CONFIG": "/tmp/client.properties"}
        said = registry.call("moldau", "cluster", "brokers", "--output", "json", **client)
        assert len(json.loads(said.stdout)) == 3, said
        # Who comes from outside is sent on to addresses outside.
        client["MOLDAU_BOOTSTRAP"] = f"{OUTSIDE.replace('{id}', '2')}:9094"
        said = registry.call("moldau", "cluster", "brokers", "--output", "json", **client)
        assert {each["host"] for each in json.loads(said.stdout)} == {
            OUTSIDE.replace("{id}", str(id)) for id in range(3)
        }
        assert [node.stop() for node in nodes] == [[0]] * 3


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_scaling_down_drains_and_removes_nodes_and_scaling_up_adds_them_again(tmp_path: Path) -> None:
    containers.need()
    made = issued("node", f"{NAME}.{NAMESPACE}", f"*.{NODES}")
    certificate = {"tls.key": made.key, "tls.crt": made.certificate, "ca.crt": authority("test authority").certificate}
    client = {name: variables("three secure nodes")[name] for name in ("MOLDAU_BOOTSTRAP", "MOLDAU_COMMAND_CONFIG")}
    with Network(tmp_path) as network:
        pods = Pods(network, "three secure nodes", {"certificate": certificate, "users": {"password": b"a-secret"}})
        first, second, third = pods.nodes()

        def moldau(*arguments: str) -> str:
            said = first.call("moldau", *arguments, text="one\n", **client)
            assert said.returncode == 0, said.stderr
            return said.stdout

        wait_until(lambda: all(map(_is_ready, (first, second, third))), "all are ready", timeout_s=PATIENCE_S)
        moldau("topic", "create", "orders", "-p", "3", "-r", "1")
        moldau("produce", "orders")
        hook = upgraded(only("three secure nodes", "StatefulSet"), VALUES["scaled down"])["Job"]
        assert [each.wait() for each in (pods.job(hook), second, third)] == [0, 0, 0]
        assert pods.job(hook).wait() == 0  # after the upgrade
        pods.restart(third)
        assert third.wait() == 0
        assert len(json.loads(moldau("cluster", "brokers", "--output", "json"))) == 1
        assert "one" in moldau("consume", "orders", "--exit")
        pods.restart(second, in_new_pod=True)
        wait_until(lambda: _is_ready(second), "it has joined again", timeout_s=PATIENCE_S)
        moldau("topic", "create", "both", "-r", "2")  # it is not cordoned


@pytest.mark.slow
def test_a_single_node_confirms_records(tmp_path: Path) -> None:
    containers.need()
    with Network(tmp_path) as network:
        (node,) = Pods(network, "one node", {}).nodes()
        wait_until(lambda: _is_ready(node), "the node is ready", timeout_s=PATIENCE_S)
        client = {name: variables("one node")[name] for name in ("MOLDAU_BOOTSTRAP", "MOLDAU_COMMAND_CONFIG")}
        for command in (["topic", "create", "orders"], ["produce", "orders"]):
            said = node.call("moldau", *command, text="one\n", **client)
            assert said.returncode == 0, said.stderr
        assert "one" in node.call("moldau", "consume", "orders", "--exit", **client).stdout


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_collectors_send_all_logs_but_their_own_and_workers_share_connectors(tmp_path: Path) -> None:
    containers.need()
    secrets = {"users": {"password": b"a-secret"}, "collector": {"username": b"collector", "password": b"its-secret"}}
    with Network(tmp_path) as network:
        pods = Pods(network, "logs and workers", secrets)
        (node,) = pods.nodes()
        wait_until(lambda: _is_ready(node), "the node is ready", timeout_s=PATIENCE_S)
        client = {name: variables("logs and workers")[name] for name in ("MOLDAU_BOOTSTRAP", "MOLDAU_COMMAND_CONFIG")}
        for command in COLLECTOR_SETUP:
            said = node.call("moldau", *command.split(), text="its-secret\n", **client)
            assert said.returncode == 0, said.stderr
        for machine in ("north", "south"):
            collector, logs = pods.collector(machine)
            for pod in (f"{NAME}-logs-{machine}", "web"):
                (logs / f"{NAMESPACE}_{pod}_1/main").mkdir(parents=True)
                (logs / f"{NAMESPACE}_{pod}_1/main/0.log").write_text("2026-12-26T10:15:00Z stdout F hello\n")

        def origins() -> list[tuple[str, str]]:
            assert collector.running, collector.log.read_text()
            said = node.call("moldau", "consume", "container-logs", "--exit", **client).stdout
            return sorted((each["node"], each["pod"]) for each in map(json.loads, re.findall(r"\{.*\}", said)))

        wait_until(lambda: len(origins()) >= 2, "both machines' lines arrive", timeout_s=PATIENCE_S)
        assert origins() == [("north", "web"), ("south", "web")]
        workers = [pods.deployment("connect", replica) for replica in ("", "-2")]
        post = ["-H", "Content-Type: application/json", "-X", "PUT", "-d", CONNECTOR]
        url = "http://localhost:8083/connectors/lines"
        wait_until(
            lambda: get(workers[0], f"{url}/config", *post)[-3:] in ("200", "201"), "one takes it", timeout_s=PATIENCE_S
        )
        wait_until(lambda: '"RUNNING"' in get(workers[1], f"{url}/status"), "the other knows it", timeout_s=PATIENCE_S)


def _is_ready(node: Container) -> bool:
    """As the kubelet finds out."""
    assert node.running, node.log.read_text()
    (container,) = only("everything", "StatefulSet")["spec"]["template"]["spec"]["containers"]
    return get(node, f"http://localhost:9644{container['readinessProbe']['httpGet']['path']}").endswith("200")
