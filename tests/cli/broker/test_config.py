"""`moldau config`: settings are shown with their sources, checked all at once, and translated."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.config.reference_page import page
from tests.support.brokers.kafka_properties import BROKER, CONTROLLER, SERVER, properties


@pytest.fixture(autouse=True)
def no_data_dir(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("MOLDAU_DATA_DIR", "MOLDAU_TEST_BROKER", "MOLDAU_PROVE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def server(tmp_path: Path) -> str:
    path = tmp_path / "server.properties"
    path.write_text(properties(SERVER))
    return str(path)


def test_show_reports_the_source_of_each_setting(
    server: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_NUM_PARTITIONS", "4")
    monkeypatch.setenv("MOLDAU_DATA_DIR", "/elsewhere")
    assert run(["config", "show", server, "-X", "node.id=7", "--output", "json"]) == Exit.OK
    shown = {row["key"]: (row["value"], row["source"]) for row in json.loads(capsys.readouterr().out)}
    assert shown["node.id"] == ("7", "-X node.id")
    assert shown["num.partitions"] == ("4", "variable KAFKA_NUM_PARTITIONS")
    assert shown["log.dirs"] == ("/elsewhere", "variable MOLDAU_DATA_DIR")
    assert shown["log.retention.hours"] == ("168", server)
    assert "max.connections" not in shown
    assert run(["config", "show", server, "--no-environment", "--all", "--output", "json"]) == Exit.OK
    shown = {row["key"]: (row["value"], row["source"]) for row in json.loads(capsys.readouterr().out)}
    assert shown["num.partitions"] == ("1", server)
    assert shown["log.dirs"] == ("/tmp/kraft-combined-logs", server)
    assert shown["max.connections"] == ("10000", "default")
    assert shown["log.retention.ms"] == (None, "default")


def test_show_lists_the_default_log_directory_without_any_settings(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["config", "show", "--no-environment", "--output", "json"]) == Exit.OK
    (row,) = json.loads(capsys.readouterr().out)
    assert (row["key"], row["source"]) == ("log.dirs", "default")


@pytest.mark.parametrize("settings", [SERVER, BROKER, CONTROLLER])
def test_validate_accepts_the_files_of_apache_kafka(
    settings: dict[str, str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "kafka.properties"
    path.write_text(properties(settings))
    assert run(["config", "validate", str(path), "--no-environment"]) == Exit.OK
    said = capsys.readouterr().err
    assert "error" not in said
    assert "num.network.threads is a Kafka setting that has no effect" in said


def test_validate_reports_all_errors_at_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "server.properties"
    path.write_text("num.partitions=x\nnum.partitons=2\nlog.segment.bytes=1\n")
    assert run(["config", "validate", str(path), "--no-environment"]) == Exit.CHECK_FAILED
    lines = capsys.readouterr().err.splitlines()
    assert [line.partition(": ")[0] for line in lines] == ["error", "error", "error"]
    assert "did you mean num.partitions" in lines[1]


def test_secrets_that_only_the_running_unit_has_are_not_missed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An upgrade checks the settings while the broker is stopped."""
    reference = "${secrets:/run/credentials/moldau.service/secrets.properties:token}"
    file = tmp_path / "server.properties"
    file.write_text(
        "config.providers=secrets\n"
        "config.providers.secrets.class=org.apache.kafka.common.config.provider.FileConfigProvider\n"
        f"delegation.token.secret.key={reference}\nlog.dirs={tmp_path}/data\n"
    )
    assert run(["config", "validate", str(file)]) == Exit.OK
    assert "delegation.token.secret.key is not checked" in capsys.readouterr().err
    assert run(["storage", "info", "-c", str(file)]) == Exit.NOT_FOUND  # of the directory
    assert run(["serve", "-c", str(file)]) == Exit.USAGE, "a start never takes the reference for the secret"
    assert "exists only while its systemd unit is running" in capsys.readouterr().err


def test_validate_rejects_conflicting_settings(capsys: pytest.CaptureFixture[str]) -> None:
    wrong = ["-X", "listeners=CONTROLLER://:1", "-X", "controller.listener.names=CONTROLLER"]
    assert run(["config", "validate", "--no-environment", *wrong]) == Exit.CHECK_FAILED
    assert "at least one listener is needed" in capsys.readouterr().err


def test_validate_reports_a_missing_login_between_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    """A start says so, and a check has to say it before."""
    settings = {
        "process.roles": "broker",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": "c:9093",
        "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "sasl.mechanism.controller.protocol": "PLAIN",
    }
    given = [part for key, text in settings.items() for part in ("-X", f"{key}={text}")]
    assert run(["config", "validate", "--no-environment", *given]) == Exit.CHECK_FAILED
    assert "controller.plain.sasl.jaas.config needs a username and a password" in capsys.readouterr().err


def test_migrate_writes_a_file_that_validates(server: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for form in ("toml", "properties"):
        assert run(["config", "migrate", server, "--to", form]) == Exit.OK
        new = tmp_path / f"new.{form}"
        new.write_text(capsys.readouterr().out)
        assert run(["config", "validate", str(new), "--no-environment"]) == Exit.OK
        assert "has no effect" not in capsys.readouterr().err


def test_migrate_reports_a_verdict_for_each_setting(server: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["config", "migrate", server, "--report", "--output", "json"]) == Exit.OK
    rows = {row["key"]: row["verdict"] for row in json.loads(capsys.readouterr().out)}
    assert rows["num.io.threads"] == "left out"
    assert rows["log.dirs"] == "acted on"


def test_migrate_fails_for_an_invalid_value(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "server.properties"
    path.write_text("log.segment.bytes=1\n")
    assert run(["config", "migrate", str(path)]) == Exit.CHECK_FAILED
    assert "error: log.segment.bytes: Invalid value 1" in capsys.readouterr().err


def test_migrate_takes_the_variables_of_kafkas_image(
    server: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_NUM_PARTITIONS", "7")
    monkeypatch.setenv("KAFKA_LOG_DIR_", "x")
    assert run(["config", "migrate", server, "--environment"]) == Exit.OK
    out, said = capsys.readouterr()
    assert '"num.partitions" = 7\n' in out
    assert "variables KAFKA_..." in out.splitlines()[0]
    assert "variable KAFKA_LOG_DIR_ ignored" in said
    assert run(["config", "migrate", "--environment", "--report", "--output", "name"]) == Exit.OK
    assert capsys.readouterr().out == "num.partitions\n"
    assert run(["config", "migrate"]) == Exit.USAGE
    assert "--environment" in capsys.readouterr().err


def test_the_reference_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["config", "reference"]) == Exit.OK
    assert capsys.readouterr().out == page()
