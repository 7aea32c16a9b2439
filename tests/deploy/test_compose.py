"""The compose files, as Docker Compose's own library reads them, and the processes that they describe."""

from __future__ import annotations

import json
import os
import re
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from moldau.cli.broker import container
from moldau.cli.main import run
from moldau.core.server.config.broker_config import ListenerAddress
from moldau.core.server.config.cluster_config import advertised_controllers, inter_broker_listener, is_multi_node
from moldau.core.server.config.node_config import options, parse_node_config
from moldau.core.server.config.sources import load
from tests.support import foreign
from tests.support.deploy import containers
from tests.support.deploy.containers import PATIENCE_S, Container, Network
from tests.support.deploy.deploy_files import DEPLOY, command, last_stage
from tests.support.waiting import wait_until

FILES = ["apache-kafka.yaml", "cluster.yaml", "compose.yaml", "secure.yaml"]  # with monitoring
DATA = "/var/lib/moldau"
NO_SCHEMAS = "There are no schemas yet"  # the console says so only if the registry has answered


@cache
def project(name: str) -> dict[str, Any]:
    """The file with everything resolved, profiles included."""
    os.environ.setdefault("ADMIN_PASSWORD", "secret")
    os.environ.setdefault("COMPOSE_PROFILES", "*")
    found: dict[str, Any] = json.loads(foreign.run("compose", str(DEPLOY / name)))
    return found


@pytest.mark.parametrize("name", [*FILES, "platform.yaml"])
def test_each_compose_file_refers_only_to_volumes_and_files_that_exist(name: str) -> None:
    found = project(name)
    for service in found["services"].values():
        for mount in service.get("volumes", []):
            there = mount["source"] in found["volumes"] if mount["type"] == "volume" else Path(mount["source"]).exists()
            assert there, mount
        for port in service.get("ports", []):
            assert port["host_ip"] == "127.0.0.1", "only this machine reaches it"
        assert ":" in service["image"] or (DEPLOY / "Dockerfile").samefile(
            Path(service["build"]["context"]) / service["build"]["dockerfile"]
        )


def test_a_file_with_variables_opens_the_brokers_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """What `env.example` offers is what the files take."""
    offered = dict(line[1:].split("=", 1) for line in (DEPLOY / "env.example").read_text().splitlines() if "=" in line)
    taken = {name for path in DEPLOY.glob("*.yaml") for name in re.findall(r"(?<!\$)\$\{(\w+)", path.read_text())}
    assert set(offered) == taken
    given = {"KAFKA_HOST": "kafka.example.org", "LISTEN_IP": "0.0.0.0", "KAFKA_PORT": "19999", "MOLDAU_IMAGE": "a:1"}
    for name, value in {**given, "ADMIN_PASSWORD": "secret"}.items():
        monkeypatch.setenv(name, value)
    services = json.loads(foreign.run("compose", str(DEPLOY / "compose.yaml")))["services"]
    assert services["moldau"]["image"] == "a:1"
    assert "OUTSIDE://kafka.example.org:19999" in services["moldau"]["environment"]["KAFKA_ADVERTISED_LISTENERS"]
    assert [(port["host_ip"], port["published"]) for port in services["moldau"]["ports"]] == [("0.0.0.0", "19999")]
    assert {port["host_ip"] for name in ("prometheus", "grafana") for port in services[name]["ports"]} == {"127.0.0.1"}


@pytest.mark.parametrize("name", ["cluster.yaml", "compose.yaml", "secure.yaml"])
def test_the_brokers_variables_are_settings(name: str) -> None:
    for service in project(name)["services"].values():
        environment = service.get("environment", {})
        if service["image"] == "moldau" and service["entrypoint"] is None:
            settings = load(
                options(), flags={}, environment=environment, files=[], mode=container.defaults(environment)
            )
            assert settings.warnings == []
            assert settings.values["listeners"] == environment["KAFKA_LISTENERS"]


@pytest.mark.parametrize("name", ["cluster.yaml", "compose.yaml", "secure.yaml"])
def test_a_node_remembers_on_another_volume_that_it_formatted(name: str) -> None:
    nodes = [each for each in project(name)["services"].values() if "KAFKA_LISTENERS" in each.get("environment", {})]
    assert nodes
    for node in nodes:
        markers = Path(node["environment"]["MOLDAU_AUTO_FORMAT_MARKER_DIR"])
        (target,) = [mount["target"] for mount in node["volumes"] if markers.is_relative_to(mount["target"])]
        assert target != DATA
        assert any(target in each.rest.split() for each in last_stage() if each.word == "RUN"), "the user owns it"


def test_the_nodes_of_the_cluster_find_each_other() -> None:
    services = {name: each for name, each in project("cluster.yaml")["services"].items() if each["image"] == "moldau"}
    assert len(services) == 3
    for number, (name, service) in enumerate(sorted(services.items()), 1):
        environment = service["environment"]
        settings = load(options(), flags={}, environment=environment, files=[], mode=container.defaults(environment))
        configs = parse_node_config(settings.values)
        assert is_multi_node(configs.broker)
        assert configs.broker.node_id == number
        assert inter_broker_listener(configs.broker, configs.cluster) == "INSIDE"
        assert advertised_controllers(configs.broker) == [ListenerAddress("CONTROLLER", name, 9093)]


@pytest.mark.parametrize("name", FILES)
def test_prometheus_scrapes_what_is_there(name: str) -> None:
    services = project(name)["services"]
    (list_of_targets,) = [
        mount["source"] for mount in services["prometheus"]["volumes"] if mount["target"].endswith("brokers.yml")
    ]
    (group,) = yaml.safe_load(Path(list_of_targets).read_text())
    (exposed,) = [each.rest.split() for each in last_stage() if each.word == "EXPOSE"]
    for target in group["targets"]:
        host, port = target.split(":")
        assert host in services
        assert port in exposed or services[host]["image"] != "moldau"


def start(network: Network, name: str, service: dict[str, Any]) -> Container:
    """A service as the engine would start it."""
    mounts = {mount["target"]: network.folder(mount["source"]) for mount in service.get("volumes", [])}
    made = network.add(name, mounts={DATA: network.folder(f"{name}-anonymous"), **mounts})
    arguments = [*(service["entrypoint"] or command("ENTRYPOINT")), *(service["command"] or [])]
    made.start([each.replace("$$", "$") for each in arguments], service.get("environment", {}))
    return made


def get(made: Container, url: str, *options: str) -> str:
    """A page, asked for inside: its content and status. `options` are curl's."""
    return made.call("curl", "-sS", "-w", "%{http_code}", *options, url).stdout


def console_page(made: Container, console: str, path: str, password: str, cookies: str) -> str:
    """A page of the cluster as `admin` sees it after the login: its content and status. `cookies`: a new file."""
    session = ["--location", "--cookie", cookies, "--cookie-jar", cookies]
    form = get(made, console, *session)
    found = re.search(r'action="(\S+)/login">\s*<input type="hidden" name="csrf" value="(\S+?)"', form)
    assert found, form
    cluster, csrf = found.groups()
    fields = f"csrf={csrf}&user=admin&password={password}&next={cluster}/{path}"
    return get(made, f"{console}{cluster}/login", *session, "-d", fields)


def healthy(made: Container) -> bool:
    assert made.running, made.log.read_text()
    return made.call(*command("HEALTHCHECK")).returncode == 0


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_three_nodes_form_a_cluster(tmp_path: Path) -> None:
    containers.need()
    services = {name: each for name, each in project("cluster.yaml")["services"].items() if each["image"] == "moldau"}
    with Network(tmp_path) as network:
        nodes = [start(network, name, service) for name, service in services.items()]
        for node in nodes:
            wait_until(lambda node=node: healthy(node), f"{node.names[0]} is healthy", timeout_s=PATIENCE_S)  # type: ignore[misc]
        client = {"MOLDAU_BOOTSTRAP": "node-2:19092"}
        said = nodes[0].call("moldau", "topic", "create", "orders", **client)
        assert said.returncode == 0, said.stderr
        said = nodes[0].call("moldau", "topic", "describe", "orders", "--output", "json", **client)
        assert len(json.loads(said.stdout)["partitions"][0]["replicas"]) == 3, said.stdout
        assert nodes[2].call("moldau", "produce", "orders", text="one\n", **client).returncode == 0
        said = nodes[1].call("moldau", "consume", "orders", "--exit", **client)
        assert "one" in said.stdout
        assert [node.stop() for node in nodes] == [[0]] * 3


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_secure_broker_serves_clients_that_log_in(tmp_path: Path) -> None:
    containers.need()
    services = project("secure.yaml")["services"]
    with Network(tmp_path) as network:
        prepare = start(network, "prepare", services["prepare"])
        wait_until(lambda: not prepare.running, "everything is prepared", timeout_s=PATIENCE_S)
        assert prepare.stop() == [0], prepare.log.read_text()
        # It runs again at every update, on volumes that may be older than the registry's certificate.
        settings = network.folder("settings")
        (settings / "registry.pem").unlink()
        before = {path: path.read_bytes() for path in settings.iterdir()}
        again = start(network, "prepare-again", services["prepare"])
        wait_until(lambda: not again.running, "everything is prepared again", timeout_s=PATIENCE_S)
        assert again.stop() == [0], again.log.read_text()
        assert {path: path.read_bytes() for path in before} == before
        broker = start(network, "moldau", services["moldau"])
        wait_until(lambda: healthy(broker), "the broker is healthy", timeout_s=PATIENCE_S)
        emptied = {**services["prepare"], "volumes": [{"source": "settings", "target": "/etc/moldau"}]}
        refusing = start(network, "prepare-without-data", emptied)
        wait_until(lambda: not refusing.running, "it has seen the empty volume", timeout_s=PATIENCE_S)
        assert refusing.stop() == [1]
        assert "this node had data" in refusing.log.read_text()
        # What the registry is given is enough for every command.
        admin = {key: services["registry"]["environment"][key] for key in ("MOLDAU_BOOTSTRAP", "MOLDAU_COMMAND_CONFIG")}
        said = broker.call("moldau", "topic", "create", "orders", **admin)
        assert said.returncode == 0, said.stderr
        nobody = {**admin, "MOLDAU_COMMAND_CONFIG": "/etc/moldau/console.properties"}
        assert broker.call("moldau", "topic", "list", **nobody).returncode != 0
        archive = broker.call("sh", "-c", f"moldau backup - --data-dir {DATA} | tar t")
        assert "moldau-backup.json" in archive.stdout, archive.stderr
        assert 'topic="orders"' in get(broker, "http://moldau:9644/metrics")
        start(network, "registry", services["registry"])
        console = start(network, "console", services["console"])
        registry, password = services["console"]["entrypoint"][-1], os.environ["ADMIN_PASSWORD"]
        trust = ["--cacert", "/etc/moldau/ca.pem"]
        login = [*trust, "-u", f"admin:{password}"]
        wait_until(
            lambda: get(broker, f"{registry}/subjects", *login) == "[]200", "the registry answers", timeout_s=PATIENCE_S
        )
        assert get(broker, f"{registry}/subjects", *trust).endswith("401")
        wait_until(
            lambda: get(console, "http://localhost:8080/")[-3:] in ("200", "303"),
            "the console answers",
            timeout_s=PATIENCE_S,
        )
        page = console_page(console, "http://localhost:8080", "schemas", password, f"{DATA}/cookies")
        assert NO_SCHEMAS in page, page


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_read_only_project_runs_in_one_container(tmp_path: Path) -> None:
    containers.need()
    service = project("platform.yaml")["services"]["platform"]
    (source,) = [mount for mount in service["volumes"] if mount["type"] == "bind"]
    assert source["read_only"]
    with Network(tmp_path) as network:
        assert run(["init", "events", str(network.folder("project", user=0))]) == 0
        volumes = [{**each, "source": "project"} if each is source else each for each in service["volumes"]]
        made = start(network, "platform", {**service, "volumes": volumes})

        def has_results() -> bool:
            assert made.running
            return "customer-" in made.call("python", f"{source['target']}/report.py", **service["environment"]).stdout

        wait_until(lambda: not made.running or "\nready" in made.log.read_text(), "it is ready", timeout_s=PATIENCE_S)
        wait_until(has_results, "the view has rows", timeout_s=PATIENCE_S)
        assert get(made, "http://localhost:8080/", "--location").endswith("200")
        assert made.stop() == [0]
        assert list(network.folder("formatted").iterdir())
