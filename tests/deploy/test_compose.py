"""The Compose files as Docker Compose resolves them, and their services in containers."""

from __future__ import annotations

import json
import re
from functools import cache
from pathlib import Path

import pytest
import yaml

from moldau.cli.broker import container
from moldau.core.config.node_config import options
from moldau.core.config.sources import load
from tests.support.deploy.compose import PASSWORD, Project, resolve
from tests.support.deploy.containers import PATIENCE_S, Mount, Network, Spec
from tests.support.deploy.deploy_files import DEPLOY, last_stage
from tests.support.deploy.image import Image
from tests.support.deploy.visits import NO_SCHEMAS, console_page, has_record, wait_for_page, write_record
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

FILES = ["apache-kafka.yaml", "cluster.yaml", "compose.yaml", "secure.yaml"]  # with monitoring
DATA = "/var/lib/moldau"
CONSOLE = "http://localhost:8080"

resolved = cache(resolve)


@pytest.mark.parametrize("name", [*FILES, "platform.yaml"])
def test_each_compose_file_refers_only_to_volumes_and_files_that_exist(name: str) -> None:
    found = resolved(name)
    for service in found["services"].values():
        for mount in service.get("volumes", []):
            there = mount["source"] in found["volumes"] if mount["type"] == "volume" else Path(mount["source"]).exists()
            assert there, mount
        for port in service.get("ports", []):
            assert port["host_ip"] == "127.0.0.1", "only this machine reaches it"
        assert ":" in service["image"] or (DEPLOY / "Dockerfile").samefile(
            Path(service["build"]["context"]) / service["build"]["dockerfile"]
        )


def test_a_file_with_variables_opens_the_brokers_only() -> None:
    """What `env.example` offers is what the files take."""
    offered = dict(line[1:].split("=", 1) for line in (DEPLOY / "env.example").read_text().splitlines() if "=" in line)
    taken = {name for path in DEPLOY.glob("*.yaml") for name in re.findall(r"(?<!\$)\$\{(\w+)", path.read_text())}
    assert set(offered) == taken
    given = {"KAFKA_HOST": "kafka.example.org", "LISTEN_IP": "0.0.0.0", "KAFKA_PORT": "19999", "MOLDAU_IMAGE": "a:1"}
    services = resolve("compose.yaml", **given)["services"]
    assert services["moldau"]["image"] == "a:1"
    assert "OUTSIDE://kafka.example.org:19999" in services["moldau"]["environment"]["KAFKA_ADVERTISED_LISTENERS"]
    assert [(port["host_ip"], port["published"]) for port in services["moldau"]["ports"]] == [("0.0.0.0", "19999")]
    assert {port["host_ip"] for name in ("prometheus", "grafana") for port in services[name]["ports"]} == {"127.0.0.1"}


@pytest.mark.parametrize("name", ["cluster.yaml", "compose.yaml", "secure.yaml"])
def test_the_brokers_variables_are_settings(name: str) -> None:
    for service in resolved(name)["services"].values():
        environment = service.get("environment", {})
        if service["image"] == "moldau" and not service.get("entrypoint"):
            settings = load(
                options(), flags={}, environment=environment, files=[], mode=container.defaults(environment)
            )
            assert settings.warnings == []
            assert settings.values["listeners"] == environment["KAFKA_LISTENERS"]


@pytest.mark.parametrize("name", ["cluster.yaml", "compose.yaml", "secure.yaml"])
def test_a_node_remembers_on_another_volume_that_it_formatted(name: str) -> None:
    nodes = [each for each in resolved(name)["services"].values() if "KAFKA_LISTENERS" in each.get("environment", {})]
    assert nodes
    for node in nodes:
        markers = Path(node["environment"]["MOLDAU_AUTO_FORMAT_MARKER_DIR"])
        (target,) = [mount["target"] for mount in node["volumes"] if markers.is_relative_to(mount["target"])]
        assert target != DATA
        assert any(target in each.rest.split() for each in last_stage() if each.word == "RUN"), "the user owns it"


@pytest.mark.parametrize("name", FILES)
def test_prometheus_scrapes_what_is_there(name: str) -> None:
    services = resolved(name)["services"]
    (list_of_targets,) = [
        mount["source"] for mount in services["prometheus"]["volumes"] if mount["target"].endswith("brokers.yml")
    ]
    (group,) = yaml.safe_load(Path(list_of_targets).read_text())
    (exposed,) = [each.rest.split() for each in last_stage() if each.word == "EXPOSE"]
    for target in group["targets"]:
        host, port = target.split(":")
        assert host in services
        assert port in exposed or services[host]["image"] != "moldau"


def test_one_node_serves_its_console_and_prometheus_and_keeps_its_records(image: Image, network: Network) -> None:
    project = Project(network, image, resolved("compose.yaml")["services"])
    project.up("prometheus", "console")
    write_record(project.client)
    wait_for_page(project.client, CONSOLE, "Topics")
    wait_for_page(project.client, "http://localhost:9090/api/v1/targets", '"health":"up"')
    assert project.down() == {"console": 0, "moldau": 0, "prometheus": 0}
    project.up("moldau")
    assert has_record(project.client)
    assert project.down() == {"moldau": 0}


def test_three_nodes_form_a_cluster(image: Image, network: Network) -> None:
    nodes = ["node-1", "node-2", "node-3"]
    project = Project(network, image, resolved("cluster.yaml")["services"])
    project.up(*nodes)
    write_record(project.client, MOLDAU_BOOTSTRAP="localhost:9091")
    topic = json.loads(project.client.output("moldau", "topic", "describe", "orders", "--output", "json"))
    assert sorted(topic["partitions"][0]["replicas"]) == [1, 2, 3]
    assert has_record(project.containers["node-1"], MOLDAU_BOOTSTRAP="node-2:19092")
    assert project.down() == dict.fromkeys(nodes, 0)


def test_the_secure_broker_serves_clients_that_log_in(image: Image, network: Network, tmp_path: Path) -> None:
    services = resolved("secure.yaml")["services"]
    project = Project(network, image, services)
    project.up("registry", "console")
    broker = project.containers["moldau"]
    settings = network.volume("settings")
    # The registry's login is the administrator's.
    admin = {"MOLDAU_COMMAND_CONFIG": "/etc/moldau/registry.properties"}
    outside = network.add("outside", Spec(image, admin, {"/etc/moldau": Mount(settings)}, host_network=True))
    write_record(outside)
    assert has_record(broker, MOLDAU_BOOTSTRAP="moldau:19092", **admin)
    assert outside.call("moldau", "topic", "list", MOLDAU_COMMAND_CONFIG="/etc/moldau/console.properties").returncode
    assert "moldau-backup.json" in broker.output("sh", "-c", f"moldau backup - --data-dir {DATA} | tar t")
    assert 'topic="orders"' in broker.get("http://moldau:9644/metrics")
    subjects = "https://localhost:8081/subjects"
    trust = ["--cacert", str(settings / "ca.pem")]
    wait_for_page(outside, subjects, "[]", *trust, "-u", f"admin:{PASSWORD}")
    assert outside.get(subjects, *trust).endswith("401")
    assert NO_SCHEMAS in console_page(outside, CONSOLE, "schemas", PASSWORD, tmp_path)
    certificate = (settings / "broker.pem").read_bytes()
    broker.output("moldau", "cert", "rotate", "--dir", "/etc/moldau")
    assert (settings / "broker.pem").read_bytes() != certificate
    assert project.down() == {"console": 0, "registry": 0, "moldau": 0, "prepare": 0}

    # `prepare` runs at every update, also on volumes from before the registry had a certificate.
    (settings / "registry.pem").unlink()
    before = {path: path.read_bytes() for path in settings.iterdir() if path.is_file()}
    assert project.start("prepare").wait() == 0
    assert (settings / "registry.pem").exists()
    assert {path: path.read_bytes() for path in before} == before

    network.volume("data").rename(tmp_path / "lost disk")
    prepare = project.start("prepare")
    assert prepare.wait() == 1
    assert "/etc/moldau/formatted/node-" in prepare.log.read_text()


@pytest.mark.prove  # tests/interop/commands runs a platform on Apache Kafka
def test_the_console_and_the_registry_serve_apache_kafka(image: Image, network: Network) -> None:
    project = Project(network, image, resolved("apache-kafka.yaml")["services"])
    project.up("registry", "console")
    write_record(project.client)
    assert has_record(project.client)
    wait_for_page(project.client, "http://localhost:8081/subjects", "[]")
    link = re.search(r'href="(\S+/schemas)"', wait_for_page(project.client, CONSOLE, "Topics"))
    assert link
    wait_for_page(project.client, CONSOLE + link[1], NO_SCHEMAS)
    assert project.down() == {"console": 0, "registry": 0, "kafka": 143}  # Java's code after SIGTERM


def test_a_read_only_project_runs_in_one_container(image: Image, network: Network) -> None:
    folder = network.volume("project")
    network.add("init", Spec(image, mounts={"/srv/project": Mount(folder)}, user="0:0")).output(
        "moldau", "init", "events", "/srv/project"
    )
    project = Project(network, image, resolve("platform.yaml", PROJECT=str(folder))["services"])
    project.up("platform")
    platform = project.containers["platform"]
    wait_until(lambda: not platform.running or "\nready" in platform.log.read_text(), timeout_s=PATIENCE_S)
    wait_until(lambda: "customer-" in platform.call("python", "/srv/project/report.py").stdout, timeout_s=PATIENCE_S)
    wait_for_page(project.client, CONSOLE, "Topics")
    assert platform.call("touch", "/srv/project/file").returncode != 0
    assert project.down() == {"platform": 0}
    assert list(network.volume("formatted").iterdir())


@pytest.mark.prove
@pytest.mark.timeout(1800)
def test_the_default_project_runs_its_stream_program(built_image: Image, network: Network) -> None:
    project = Project(network, built_image, resolved("platform.yaml")["services"])
    project.up("platform")
    platform = project.containers["platform"]
    wait_until(lambda: not platform.running or "\nready" in platform.log.read_text(), timeout_s=PATIENCE_S)
    bootstrap = json.loads((network.volume("data") / "addresses.json").read_text())["bootstrap"]
    consume = ["moldau", "consume", "views-per-minute", "--exit", "-b", bootstrap]
    wait_until(lambda: "/pricing" in project.client.output(*consume), timeout_s=PATIENCE_S)
    assert project.down() == {"platform": 0}
