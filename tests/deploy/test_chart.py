"""The Helm chart: what it renders, and what a real API server accepts of it. test_pods.py runs its pods."""

from __future__ import annotations

import json
import shlex
import subprocess
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.deploy import programs
from tests.support.deploy.chart_values import CONNECTOR, PAGES, PROGRAM, SECURE, VALUES
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.deploy.kubelet import expand_variables
from tests.support.deploy.kubernetes import CHART, NAME, NAMESPACE, RELEASE, ControlPlane, Object

pytestmark = pytest.mark.external

BALANCER = "MOLDAU_MOLDAU_BALANCER_ENABLE"
PROTOCOLS = "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"


def helm(*arguments: str, values: Mapping[str, Any]) -> subprocess.CompletedProcess[str]:
    """Run Helm without a cluster."""
    command = [programs.need("helm"), *arguments, str(CHART), f"--namespace={NAMESPACE}", "--values=-"]
    environment = {"KUBECONFIG": "/dev/null"}
    return subprocess.run(
        command, input=json.dumps(values), env=environment, capture_output=True, text=True, timeout=100
    )


@cache
def manifests(name: str) -> list[Object]:
    done = helm("template", RELEASE, values=VALUES[name])
    assert done.returncode == 0, done.stderr
    return [manifest for manifest in yaml.load_all(done.stdout, yaml.CSafeLoader) if manifest]


def only(name: str, kind: str, ending: str = "") -> Object:
    (manifest,) = [
        each for each in manifests(name) if each["kind"] == kind and each["metadata"]["name"] == f"{NAME}{ending}"
    ]
    return manifest


def variables(nodes: Object) -> dict[str, str]:
    (container,) = nodes["spec"]["template"]["spec"]["containers"]
    return {variable["name"]: variable["value"] for variable in container["env"] if "value" in variable}


class Release:
    """The chart's release in an API server without controllers."""

    def __init__(self, api: ControlPlane) -> None:
        self._api = api

    def apply(self, values: Mapping[str, Any]) -> Object:
        """Install or upgrade it, and return the nodes' StatefulSet as the server has stored it."""
        self._helm(values, "--install")
        return self._api.request("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")

    def hooks(self, values: Mapping[str, Any]) -> list[Object]:
        """Return the hooks that an upgrade to these values would run."""
        release = json.loads(self._helm(values, "--dry-run=server", "--output=json"))
        return [yaml.safe_load(hook["manifest"]) for hook in release.get("hooks", [])]

    def _helm(self, values: Mapping[str, Any], *options: str) -> str:
        done = self._api.run("helm", "upgrade", *self._api.chart_arguments(values), "--reset-values", *options)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as started:
        yield started


@pytest.fixture
def release(api: ControlPlane) -> Iterator[Release]:
    yield Release(api)
    assert api.run("helm", "uninstall", RELEASE, "--ignore-not-found").returncode == 0


def validate(api: ControlPlane, objects: list[Object]) -> list[str]:
    """Require that the server accepts each field of these objects, and return its warnings."""
    text = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    done = api.run("kubectl", "create", "--validate=strict", "--dry-run=server", "--filename=-", text=text)
    assert done.returncode == 0, done.stderr
    return done.stderr.splitlines()


@pytest.mark.parametrize("name", VALUES)
def test_the_chart_passes_helm_lint_and_the_strict_validation_of_kubernetes(api: ControlPlane, name: str) -> None:
    done = helm("lint", "--strict", values=VALUES[name])
    assert done.returncode == 0, done.stdout + done.stderr
    warnings = validate(api, manifests(name))
    # Only the log collector is not a "restricted" pod, because it reads the machine's files.
    assert ["hostPath" in warning for warning in warnings] == ([True] if "logs" in VALUES[name] else []), warnings


def test_the_server_rejects_an_unknown_field(api: ControlPlane) -> None:
    service = only("as it is", "Service")
    with pytest.raises(AssertionError, match="unknown field"):
        validate(api, [{**service, "spec": {**service["spec"], "selectors": {}}}])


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
        ({"programs": {"pages": {"image": "pages"}}}, "missing property 'app'"),
        ({"programs": {"pages": PROGRAM}, "sasl": SECURE["sasl"]}, "needs loginSecretName"),
        ({"programs": {"pages": {**PROGRAM, "args": ["--rebuild"]}}}, "a rebuild needs replicas=1"),
        ({"programs": {"pages": {**PROGRAM, "settings": {"state.dir": "/tmp"}}}}, "the chart sets it"),
        ({"programs": {"p" * 40: PROGRAM}}, "more than the 52 characters"),
        ({"ipFamilies": ["ipv6"]}, "must be one of 'IPv4', 'IPv6'"),
        # What other charts call it.
        ({"replicaCount": 5}, "'replicaCount' not allowed"),
        ({"storage": {"class": "fast"}}, "'class' not allowed"),
    ],
)
def test_invalid_values_are_rejected_with_a_message(values: dict[str, Any], said: str) -> None:
    done = helm("template", RELEASE, values=values)
    assert done.returncode != 0
    assert said in done.stderr


@pytest.mark.parametrize(
    ("name", "copies"), [("one node", ("1", "1")), ("as it is", ("3", "2")), ("five nodes", ("3", "2"))]
)
def test_records_have_as_many_copies_as_there_are_nodes_for(name: str, copies: tuple[str, str]) -> None:
    settings = variables(only(name, "StatefulSet"))
    assert (settings["MOLDAU_DEFAULT_REPLICATION_FACTOR"], settings["MOLDAU_MIN_INSYNC_REPLICAS"]) == copies


def test_kubernetes_accepts_upgrades_and_they_keep_the_cluster_id(release: Release) -> None:
    names = ("as it is", "without logins", "everything", "registry without https")
    settings = [variables(release.apply({**VALUES[name], "changeProtocolTo": "SASL_SSL"})) for name in names]
    assert len({each["CLUSTER_ID"] for each in settings}) == 1
    assert [each["MOLDAU_AUTO_FORMAT_ENABLE"] for each in settings] == ["true", "false", "false", "false"]
    company = {**VALUES["a company's cluster"], "changeProtocolTo": "SASL_PLAINTEXT"}
    assert variables(release.apply(company))["CLUSTER_ID"] == "MkU3OEVBNTcwNTJENDM2Qk"


def test_an_upgrade_changes_the_protocol_between_nodes_only_on_demand(release: Release) -> None:
    tls = {"tls": SECURE["tls"]}
    release.apply({})
    for values in (tls, {**tls, "replicas": 1, "controllers": 1}, {**tls, "changeProtocolTo": "SASL_SSL"}):
        with pytest.raises(AssertionError, match=r"from PLAINTEXT to SSL\..* --set changeProtocolTo=SSL .* delete pod"):
            release.apply(values)
    assert variables(release.apply({**tls, "changeProtocolTo": "SSL"}))[PROTOCOLS] == "CLIENTS:SSL,CONTROLLER:SSL"
    release.apply(tls)
    with pytest.raises(AssertionError, match="from SSL to SASL_SSL"):
        release.apply({**tls, "sasl": SECURE["sasl"], "changeProtocolTo": "SSL"})


def test_a_single_node_changes_its_protocol_unless_it_gets_company(release: Release) -> None:
    release.apply(VALUES["one node"])
    secure = {**VALUES["one node"], "tls": SECURE["tls"]}
    with pytest.raises(AssertionError, match="changeProtocolTo"):
        release.apply({**secure, "replicas": 2})
    assert variables(release.apply(secure))[PROTOCOLS] == "CLIENTS:SSL,CONTROLLER:SSL"


@pytest.mark.parametrize(("name", "policy"), [("IPv6", "SingleStack"), ("dual stack", "RequireDualStack")])
def test_every_service_and_listener_has_the_chosen_ip_families(name: str, policy: str) -> None:
    services = [manifest["spec"] for manifest in manifests(name) if manifest["kind"] == "Service"]
    families = {(service["ipFamilyPolicy"], *service["ipFamilies"]) for service in services}
    assert families == {(policy, *VALUES[name]["ipFamilies"])}
    assert "0.0.0.0" not in json.dumps(manifests(name))
    assert variables(only(name, "StatefulSet"))["MOLDAU_MOLDAU_METRICS_LISTENER"] == ":9644"


@pytest.mark.parametrize(("address", "host"), [("fd00::5", "[fd00::5]"), ("10.0.0.5", "10.0.0.5")])
def test_a_pod_advertises_an_address_of_either_family(address: str, host: str) -> None:
    (container,) = only("dual stack", "StatefulSet", "-program-pages")["spec"]["template"]["spec"]["containers"]
    script = "\n".join(container["args"][0].splitlines()[-3:]).replace("cd ", ": ").replace("exec moldau", "echo")
    words = subprocess.check_output(["sh", "-euc", script], env={"POD_IP": address}, text=True, timeout=30).split()
    assert f"application.server={host}:8084" in words


def test_several_consoles_keep_a_browser_on_its_replica_behind_an_ingress() -> None:
    def annotations(name: str) -> list[Object]:
        return [only(name, kind, "-console")["metadata"].get("annotations", {}) for kind in ("Ingress", "Service")]

    ingress, service = annotations("two consoles")
    assert ingress == {
        "nginx.ingress.kubernetes.io/affinity": "cookie",
        "nginx.ingress.kubernetes.io/affinity-mode": "balanced",  # the user's own
    }
    assert (service["traefik.ingress.kubernetes.io/service.sticky.cookie"], service["team"]) == ("true", "data")
    assert annotations("a company's cluster") == [{}, {}]


def test_the_balancer_is_on_for_a_new_installation_until_it_is_turned_off(release: Release) -> None:
    steps = [{}, {}, {"config": {"moldau.balancer.enable": False}}]
    assert [variables(release.apply(values))[BALANCER] for values in steps] == ["true", "true", "false"]


def test_an_existing_cluster_neither_formats_nor_gets_the_balancer_by_itself(release: Release) -> None:
    settings = variables(release.apply({"storage": {"format": "never"}}))
    assert settings["MOLDAU_AUTO_FORMAT_ENABLE"] == "false"
    assert BALANCER not in settings
    assert BALANCER not in variables(release.apply({}))
    assert variables(release.apply({"config": {"moldau.balancer.enable": True}}))[BALANCER] == "true"


def test_only_an_upgrade_that_lowers_the_replicas_drains(api: ControlPlane, release: Release, tmp_path: Path) -> None:
    assert "Job" not in {manifest["kind"] for manifest in manifests("as it is")}
    (node,) = release.apply({"replicas": 5})["spec"]["template"]["spec"]["containers"]
    assert "lifecycle" not in node
    assert "export MOLDAU_REJOIN_ENABLE=true\n" in node["args"][0], "a node that was down may return with its pod"
    assert release.hooks({"replicas": 5, "image": {"tag": "next"}}) == release.hooks({"replicas": 6}) == []
    (job,) = release.hooks({"replicas": 3})
    assert validate(api, [job]) == []
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,post-upgrade"

    # Node 4 returns once while the Job runs, and is removed again.
    script = job["spec"]["template"]["spec"]["containers"][0]["args"][0]
    fake = """moldau() {
      if [ "$2" = leave ]; then echo "$3"; fi
      if [ "$2" = brokers ]; then echo " 0  a  9092"; [ -e listed ] || echo " 4  e  9092"; touch listed; fi
    }
    """
    command = ["sh", "-euc", fake + script.replace("/tmp/", "")]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True, timeout=30)
    assert done.stdout.split() == ["4", "3", "4", "3"]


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
    for manifest in manifests("everything") + manifests("logs and workers") + manifests("programs"):
        if manifest["kind"] in ("StatefulSet", "Deployment", "DaemonSet"):
            pod = manifest["spec"]["template"]["spec"]
            assert not pod["automountServiceAccountToken"]
            assert pod["securityContext"]["runAsNonRoot"]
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
        workers = only(name, "Deployment", "-connect")["spec"]
        assert workers["replicas"] == replicas
        assert workers["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"] == "/readyz"
        settings = only(name, "ConfigMap", "-connect")["data"]["worker.properties"]
        assert ("config.storage.topic" in settings) == (replicas > 1)


def test_a_change_of_the_connectors_restarts_their_worker() -> None:
    """A worker reads its files only when it starts."""

    def pod(connector: str) -> Object:
        values = {"connect": {"enabled": True, "connectors": {"lines.json": connector}}}
        text = helm("template", RELEASE, "--show-only=templates/connect.yaml", values=values).stdout
        (worker,) = [manifest for manifest in yaml.safe_load_all(text) if manifest["kind"] == "Deployment"]
        return dict(worker["spec"]["template"])

    assert pod(CONNECTOR) == pod(CONNECTOR) != pod(CONNECTOR.replace("/etc/hosts", "/etc/group"))


def program_arguments(name: str) -> list[str]:
    """Return the arguments that a program's container passes to `moldau`, after Kubernetes and the shell."""
    (container,) = only("programs", "StatefulSet", f"-program-{name}")["spec"]["template"]["spec"]["containers"]
    environment = {"POD_IP": "10.0.0.5", "POD_NAME": "pod-0", "HOME": "/root"}
    line = expand_variables(container["args"][0], environment).splitlines()[-1]
    command = ["sh", "-euc", line.replace("exec moldau", "printf '%s\\n'")]
    return subprocess.check_output(command, env=environment, text=True, timeout=30).splitlines()


def test_a_program_gets_its_settings_and_an_address_that_its_other_pods_reach() -> None:
    pages = set(program_arguments("pages"))
    assert pages >= {"pages:app", "moldau.standby=true", "application.server=10.0.0.5:8084", "--login"}
    shop = set(program_arguments("shop"))
    assert shop >= {
        "moldau.standby=false",
        "moldau.state.memory.bytes=4294967296",
        "client.id=it's $(HOME)",
        f"application.server=pod-0.{NAME}-programs.{NAMESPACE}.svc:8084",
        "--certificate=/etc/moldau/https",
        "--processes=2",
    }
    assert "moldau.standby=true" not in shop


@pytest.mark.parametrize(("name", "scheme", "size"), [("pages", "HTTP", "10Gi"), ("shop", "HTTPS", "50Gi")])
def test_a_program_has_probes_and_a_volume_and_no_secret_of_the_nodes(name: str, scheme: str, size: str) -> None:
    workload = only("programs", "StatefulSet", f"-program-{name}")["spec"]
    pod = workload["template"]
    (container,) = pod["spec"]["containers"]
    probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    assert [probe["path"] for probe in probes] == ["/health", "/health", "/readyz"]
    assert {probe["scheme"] for probe in probes} == {scheme}
    (claim,) = workload["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == size
    (mount,) = [mount for mount in container["volumeMounts"] if mount["name"] == claim["metadata"]["name"]]
    assert f"state.dir={mount['mountPath']}" in program_arguments(name)
    assert "ADMIN_PASSWORD" not in json.dumps(pod)
    (nodes_secret,) = [volume["secret"] for volume in pod["spec"]["volumes"] if volume["name"] == "tls"]
    assert [item["key"] for item in nodes_secret["items"]] == ["ca.crt"]
    selecting = [
        manifest["metadata"]["name"]
        for manifest in manifests("programs")
        if manifest["kind"] == "Service" and manifest["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    ]
    assert sorted(selecting) == [f"{NAME}-program-{name}", workload["serviceName"]]


def test_a_change_of_a_programs_files_restarts_its_pods() -> None:
    def pod(code: str) -> Object:
        values = {"programs": {"pages": {**PROGRAM, "files": {"pages.py": code}}}}
        text = helm("template", RELEASE, "--show-only=templates/programs.yaml", values=values).stdout
        (workload,) = [manifest for manifest in yaml.safe_load_all(text) if manifest["kind"] == "StatefulSet"]
        return dict(workload["spec"]["template"])

    assert pod(PAGES) == pod(PAGES) != pod(PAGES.replace("views=", "n="))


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


def test_the_console_gets_its_identity_provider() -> None:
    (pod,) = [
        manifest["spec"]["template"]["spec"]
        for manifest in manifests("a company's cluster")
        if manifest["kind"] == "Deployment" and manifest["metadata"]["name"].endswith("-console")
    ]
    (container,) = pod["containers"]
    assert [word for word in shlex.split(container["args"][0]) if word.startswith("--oidc")] == [
        "--oidc-issuer=https://login.example.org",
        "--oidc-client-id=moldau",
        "--oidc-scope=offline_access",
        "--oidc-parameter=audience=the team's kafka",
        "--oidc-ca=/etc/moldau/files/ca.crt",
    ]
    assert container["envFrom"] == [{"secretRef": {"name": "console-client"}}]
    assert {"name": "files", "configMap": {"name": "company-ca"}} in pod["volumes"]
