"""The systemd units: verified by systemd where it is, and started as they say, as an unprivileged user."""

from __future__ import annotations

import configparser
import json
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.common.notify_socket import VARIABLE, NotifyListener
from moldau.cli.main import run
from tests.support import requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.projects import free_ports, running
from tests.support.deploy.containers import Container, Mount, Network, Spec
from tests.support.deploy.deploy_files import DEPLOY
from tests.support.deploy.image import checkout

BROKER = DEPLOY / "moldau.service"
BACKUP = DEPLOY / "moldau-backup.service"
INSTANCE = DEPLOY / "moldau@.service"
PLATFORM = DEPLOY / "moldau-up@.service"
UNITS = sorted(DEPLOY.glob("*.service"))
SERVICES = [unit for unit in UNITS if unit != BACKUP]
DYNAMIC_USER = 61184  # the first that systemd takes
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
SECRET = "${secrets:/run/credentials/moldau.service/secrets.properties:node}"
SETTINGS = f"""
"process.roles" = "broker,controller"
"controller.listener.names" = "CONTROLLER"
"controller.quorum.voters" = "1@node-1:9093,2@node-2:9093,3@node-3:9093"
"listeners" = "INSIDE://0.0.0.0:9092,CONTROLLER://0.0.0.0:9093"
"inter.broker.listener.name" = "INSIDE"
"listener.security.protocol.map" = "INSIDE:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT"
"sasl.enabled.mechanisms" = "PLAIN"
"sasl.mechanism.inter.broker.protocol" = "PLAIN"
"sasl.mechanism.controller.protocol" = "PLAIN"
"listener.name.inside.plain.sasl.jaas.config" = '{PLAIN} username="node" password="{SECRET}" user_node="{SECRET}";'
"listener.name.controller.plain.sasl.jaas.config" = '{PLAIN} username="node" password="{SECRET}" user_node="{SECRET}";'
"moldau.cluster.id" = "MkU3OEVBNTcwNTJENDM2Qk"
"moldau.metrics.listener" = "127.0.0.1:9644"
"moldau.audit.dir" = "/var/log/moldau"
"config.providers" = "secrets"
"config.providers.secrets.class" = "org.apache.kafka.common.config.provider.FileConfigProvider"
"""


def service(unit: Path) -> dict[str, list[str]]:
    """The lines of [Service], by name."""
    found: dict[str, list[str]] = {}
    section = unit.read_text().partition("[Service]")[2].partition("[Install]")[0]
    for line in section.splitlines():
        if line and line[0] != "#":
            name, _, value = line.partition("=")
            found.setdefault(name, []).append(value)
    return found


@pytest.mark.external
@pytest.mark.parametrize("unit", UNITS, ids=lambda unit: unit.name)
def test_systemd_verifies_each_unit_without_complaint(tmp_path: Path, unit: Path) -> None:
    analyze = requirements.need("systemd-analyze")
    program = tmp_path / "moldau"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    copy = tmp_path / unit.name
    copy.write_text(unit.read_text().replace("/opt/moldau/bin/moldau", str(program)))
    timer = unit.with_suffix(".timer")
    copies = [str(copy), *([str(shutil.copy(timer, tmp_path))] if timer.exists() else [])]
    done = subprocess.run([analyze, "verify", *copies], capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.parametrize("unit", SERVICES, ids=lambda unit: unit.name)
def test_the_unit_runs_as_a_dynamic_user_and_hides_its_secrets(unit: Path) -> None:
    parser = configparser.RawConfigParser(strict=False)
    parser.optionxform = str  # type: ignore[assignment, method-assign]
    parser.read(unit)
    found = dict(parser["Service"])
    assert found["DynamicUser"] == found["NoNewPrivileges"] == "yes"
    assert found["ProtectSystem"] == "strict"
    assert {"AF_INET", "AF_INET6", "AF_UNIX"} == set(found["RestrictAddressFamilies"].split())
    # Without the file there is an empty one, so that the unit starts.
    assert found["LoadCredential"].split(":")[0] == found["SetCredential"].split(":")[0]
    assert "/opt/moldau/bin/moldau" in found["ExecStart"]


def test_the_broker_unit_has_notify_a_file_limit_and_a_state_directory() -> None:
    found = service(BROKER)
    assert found["Type"] == ["notify"]
    assert int(found["LimitNOFILE"][0]) >= 1 << 20
    assert f"/var/lib/{found['StateDirectory'][0]}" in found["ExecStart"][0].split()


def test_an_instance_is_a_broker_with_places_of_its_own() -> None:
    broker = service(BROKER)
    instance = service(INSTANCE)
    different = {name: values for name, values in instance.items() if values != broker.get(name)}
    assert different == {
        "ExecStart": [
            broker["ExecStart"][0]
            .replace("/etc/moldau/moldau.toml", "/etc/moldau/%i.properties")
            .replace("/var/lib/moldau", "/var/lib/moldau-%i")
        ],
        "StateDirectory": ["moldau-%i", "moldau-%i.formatted"],
        "Environment": ["MOLDAU_AUTO_FORMAT_MARKER_DIR=/var/lib/moldau-%i.formatted"],
        "LogsDirectory": ["moldau-%i"],
    }
    assert broker.keys() == instance.keys()


@pytest.mark.slow
def test_a_platform_notifies_systemd_and_writes_only_to_its_state_directories(tmp_path: Path) -> None:
    found = service(PLATFORM)
    assert (found["Type"], found["KillMode"]) == (["notify"], ["mixed"])

    def placed(text: str) -> str:
        return text.replace("%i", "shop").replace("/var/", f"{tmp_path}/var/").replace("/srv/", f"{tmp_path}/srv/")

    project = Path(placed("/srv/moldau/%i"))
    project.mkdir(parents=True)
    # The templates of `moldau init` name their folders in this way.
    sections = 'state = "${env:PLATFORM_DATA}"\n[broker]\ndata = "${env:PLATFORM_DATA}/broker"\n'
    (project / "platform.toml").write_text(sections)
    files = set(project.iterdir())
    state, markers = (Path(placed(f"/var/lib/{each}")) for each in found["StateDirectory"])
    markers.mkdir(parents=True)
    command = shlex.split(placed(found["ExecStart"][0]).replace("/opt/moldau/bin/", f"{sys.executable} -m "))
    variables = dict(placed(each).split("=", 1) for each in found["Environment"])
    with NotifyListener() as systemd:
        with running([*command, *free_ports(project)], Path("/"), state, {**variables, VARIABLE: systemd.address}):
            assert "READY" in systemd.receive(60.0)
        assert "STOPPING" in systemd.receive(60.0)
    assert set(project.iterdir()) == files
    assert (state / "broker" / "meta.properties").exists()
    assert list(markers.iterdir())


def test_the_backup_saves_the_brokers_directory(tmp_path: Path) -> None:
    (line,) = service(BACKUP)["ExecStart"]
    assert f"--data-dir /var/lib/{service(BROKER)['StateDirectory'][0]}" in line
    _, *command = shlex.split(line.replace("/var/", f"{tmp_path}/"))
    with InProcessBroker(tmp_path / "lib" / "moldau"):
        pass
    assert run(command) == Exit.OK
    (made,) = (tmp_path / "backups" / "moldau").iterdir()
    assert (made / "meta.properties").exists()


def start_unit(network: Network, unit: Path, host: str, files: dict[str, str]) -> Container:
    """Run a unit's command on a machine with `files` in /etc/moldau, and with the folders that systemd creates."""
    settings = service(unit)
    credentials_path = f"/run/credentials/{unit.name}"
    etc = network.volume(f"{host}-etc")
    credentials = network.volume(f"{host}-credentials", DYNAMIC_USER, mode=0o500)
    for name, text in files.items():
        (etc / name).write_text(text)
    (etc / "secrets.properties").chmod(0o600)
    for line in settings["LoadCredential"]:
        name, _, source = line.partition(":")
        (credentials / name).write_text(files[Path(source).name])
    mounts = {"/etc/moldau": Mount(etc, read_only=True), credentials_path: Mount(credentials, read_only=True)}
    for kind, place in (("StateDirectory", "/var/lib"), ("LogsDirectory", "/var/log")):
        for name in settings[kind]:
            mounts[f"{place}/{name}"] = Mount(network.volume(f"{host}-{kind}-{name}", DYNAMIC_USER))
    variables = dict(shlex.split(line)[0].split("=", 1) for line in settings["Environment"])
    variables["CREDENTIALS_DIRECTORY"] = credentials_path
    user = f"{DYNAMIC_USER}:{DYNAMIC_USER}"
    container = network.add(host, Spec(checkout(), variables, mounts, user, read_only=True))
    container.start(shlex.split(settings["ExecStart"][0].replace("/opt/moldau/bin/", "")))
    return container


@pytest.mark.prove  # test_compose.py also forms a cluster of three
def test_three_nodes_form_a_cluster(network: Network) -> None:
    login = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=node\nsasl.password=a secret\n"
    hosts = []
    for number in (1, 2, 3):
        own = f'"node.id" = {number}\n"advertised.listeners" = "INSIDE://node-{number}:9092"\n'
        files = {"moldau.toml": own + SETTINGS, "secrets.properties": "node=a secret\n", "client.properties": login}
        hosts.append(start_unit(network, BROKER, f"node-{number}", files))
    for host in hosts:
        host.wait_until_healthy()
    client = {"MOLDAU_COMMAND_CONFIG": "/etc/moldau/client.properties", "MOLDAU_BOOTSTRAP": "node-2:9092"}
    assert len(json.loads(hosts[0].output("moldau", "cluster", "brokers", "--output", "json", **client))) == 3
    assert [host.stop() for host in hosts] == [0, 0, 0]
    assert (network.volume("node-1-StateDirectory-moldau.formatted") / "node-1").exists()
    logs = network.volume("node-1-LogsDirectory-moldau")
    assert any("User:node" in path.read_text() for path in logs.iterdir() if path.is_file())
