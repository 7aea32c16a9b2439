"""Shared options: which broker, which settings, and what KEY=VALUE may be."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner
from confluent_kafka import KafkaError, KafkaException

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.options import DEFAULT_BOOTSTRAP, KEY_VALUE, connection_options, output_option
from moldau.client.config import Connection
from moldau.client.diagnostics import connectivity
from moldau.client.errors import LogDirUnwritable
from tests.support.text_encodings import saved


@click.command()
@connection_options
@output_option
def probe(connection: Connection, output: str) -> None:
    click.echo(f"{connection.bootstrap} {output} {connection.timeout_s} {connection.settings.get('linger.ms')}")


def said(*arguments: str, **environment: str) -> str:
    result = CliRunner().invoke(probe, arguments, env=environment, catch_exceptions=False)
    return result.output


def test_the_broker_is_the_flag_the_variable_or_the_default() -> None:
    assert said() == f"{DEFAULT_BOOTSTRAP} table 10.0 None\n"
    assert said(MOLDAU_BOOTSTRAP="env:1", MOLDAU_OUTPUT="json") == "env:1 json 10.0 None\n"
    assert said("-b", "flag:2", "--timeout", "3", MOLDAU_BOOTSTRAP="env:1") == "flag:2 table 3.0 None\n"


def test_client_settings_come_from_flags_over_a_file(tmp_path: Path) -> None:
    file = tmp_path / "client.properties"
    file.write_text("bootstrap.servers=file:3\nlinger.ms=1\n")
    assert said("--command-config", str(file)) == "file:3 table 10.0 1\n"
    assert said("--command-config", str(file), "-X", "linger.ms=2") == "file:3 table 10.0 2\n"


def test_a_command_config_is_read_in_any_encoding(tmp_path: Path) -> None:
    file = tmp_path / "client.properties"
    for form, content in saved("bootstrap.servers=file:3\nlinger.ms=1\n").items():
        file.write_bytes(content)
        assert said("--command-config", str(file)) == "file:3 table 10.0 1\n", form


def test_a_broken_file_is_a_usage_error(tmp_path: Path) -> None:
    file = tmp_path / "client.properties"
    file.write_text("a=\\uzz")
    with pytest.raises(CliError) as error:
        said("--command-config", str(file))
    assert error.value.code is Exit.USAGE


@pytest.mark.parametrize(("text", "pair"), [("a=b", ("a", "b")), ("a=b=c", ("a", "b=c")), (" a =", ("a", ""))])
def test_a_key_value_pair_is_split_at_the_first_equals_sign(text: str, pair: tuple[str, str]) -> None:
    assert KEY_VALUE.convert(text, None, None) == pair
    assert KEY_VALUE.convert(pair, None, None) == pair


@pytest.mark.parametrize("text", ["", "a", "=b"])
def test_a_pair_without_a_key_or_an_equals_sign_is_rejected(text: Any) -> None:
    with pytest.raises(click.BadParameter):
        KEY_VALUE.convert(text, None, None)


@pytest.mark.parametrize("arguments", [["-b", "\udcff:1"], ["-X", "client.id=\udcff"], ["--profile", "a\udcff"]])
def test_bytes_that_are_no_text_are_refused(arguments: list[str]) -> None:
    """confluent-kafka's library ends the process at some of them."""
    assert "is not UTF-8 text" in said(*arguments)


def test_a_files_name_may_be_any_bytes(tmp_path: Path) -> None:
    file = tmp_path / "\udcff.properties"
    file.write_text("linger.ms=7\n")
    assert said("--command-config", str(file)) == f"{DEFAULT_BOOTSTRAP} table 10.0 7\n"


@pytest.mark.parametrize("seconds", ["0", "nan", "inf", "3601", "1e30"])
def test_a_timeout_out_of_range_is_rejected(seconds: str) -> None:
    assert "Invalid value for '--timeout'" in said("--timeout", seconds)


@pytest.mark.parametrize(
    ("code", "shown"), [(KafkaError._TRANSPORT, "the disk is full"), (KafkaError.TOPIC_ALREADY_EXISTS, "as it was")]
)
def test_only_a_vague_error_is_replaced_by_its_diagnosed_cause(
    monkeypatch: pytest.MonkeyPatch, code: int, shown: str
) -> None:
    monkeypatch.setattr(connectivity, "find_cause", lambda _connection: LogDirUnwritable("the disk is full"))

    @click.command()
    @connection_options
    def failing(connection: Connection) -> None:
        raise KafkaException(KafkaError(code, "as it was"))

    with pytest.raises((KafkaException, LogDirUnwritable), match=shown):
        CliRunner().invoke(failing, [], catch_exceptions=False)


def test_names_are_not_empty() -> None:
    @click.command()
    @click.argument("names", nargs=-1)
    @click.option("--key")
    @connection_options
    def naming(connection: Connection, names: tuple[str, ...], key: str | None) -> None:
        click.echo(f"{names} {key!r}")

    assert "Invalid value for '[NAMES]...': it is empty" in CliRunner().invoke(naming, ["a", ""]).output
    assert CliRunner().invoke(naming, ["a", "--key", ""]).output == "('a',) ''\n"
