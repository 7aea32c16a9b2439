"""Settings from flags, variables and files: who wins, what stops the start, what only warns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import Option
from moldau.core.config.sources import LoadedSettings, RawSetting, load
from tests.support.text_encodings import saved

OPTIONS = {
    row.key: row
    for row in (
        Option("log.dirs", field="", type=tuple, default=(), doc=""),
        Option("node.id", field="", type=int, default=1, doc="", at_least=0),
        Option("num.partitions", field="", type=int, default=1, doc="", at_least=1),
        Option("log.retention.ms", field="", type=int, default=1, doc="", at_least=-1),
        Option("auto.create.topics.enable", field="", type=bool, default=True, doc=""),
        Option("moldau.durability", "", str, "synced", "", choices=("synced", "page-cache")),
        Option("compression.type", "", str, "producer", "", acted_on=False),
    )
}


def loaded(
    flags: Mapping[str, str] | None = None,
    environment: Mapping[str, str] | None = None,
    files: Sequence[str] = (),
    mode: Mapping[str, str] | None = None,
) -> LoadedSettings:
    given = {key: RawSetting(text, "-X") for key, text in (flags or {}).items()}
    return load(OPTIONS, flags=given, environment=environment or {}, files=files, mode=mode or {})


def test_flags_override_variables_then_files_then_the_mode(tmp_path: Path) -> None:
    first, second = tmp_path / "a.properties", tmp_path / "b.toml"
    first.write_text("num.partitions=2\nnode.id=2\nlog.dirs=/file\n")
    second.write_text('num.partitions = 3\nnode.id = 3\n"log.retention.ms" = 9\n')
    files = [str(first), str(second)]
    mode = {"num.partitions": "1", "moldau.durability": "page-cache"}
    environment = {"KAFKA_NODE_ID": "4", "KAFKA_LOG_DIRS": "/kafka", "MOLDAU_LOG_DIRS": "/moldau"}
    values = loaded({"node.id": "5"}, environment, files, mode).values
    assert values == {
        "num.partitions": "3",
        "node.id": "5",
        "log.dirs": "/moldau",
        "log.retention.ms": "9",
        "moldau.durability": "page-cache",
    }


def test_our_variables_may_drop_our_prefix() -> None:
    assert loaded(environment={"MOLDAU_DURABILITY": "page-cache"}).values == {"moldau.durability": "page-cache"}
    assert loaded(environment={"MOLDAU_MOLDAU_DURABILITY": "synced"}).values == {"moldau.durability": "synced"}
    assert loaded(environment={"MOLDAU_BOOTSTRAP": "a:1", "MOLDAU_DATA_DIR": "/x", "PATH": "/"}) == LoadedSettings({})


def test_unknown_keys_stop_and_name_their_source(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text("num.partitons=2\n")
    with pytest.raises(ConfigError, match=r"server.properties: unknown setting num.partitons .*num.partitions\?"):
        loaded(files=[str(file)])
    with pytest.raises(ConfigError, match=r"variable MOLDAU_NO_SUCH: unknown setting no.such"):
        loaded(environment={"MOLDAU_NO_SUCH": "1"})
    with pytest.raises(ConfigError, match=r"-X: unknown setting what.ever"):
        loaded({"what.ever": "1"})


def test_settings_of_topics_are_named_as_such() -> None:
    with pytest.raises(ConfigError, match=r"-X: retention.ms is a topic setting .* log.retention.ms"):
        loaded({"retention.ms": "1"})


def test_settings_of_kafkas_plug_ins_may_stand_in_its_file(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text("confluent.license.topic.replication.factor=1\ncruise.control.metrics.topic=x\nnode.id=2\n")
    settings = loaded(files=[str(file)])
    assert settings.values == {"node.id": "2"}
    assert [warning.split(" has no effect")[0] for warning in settings.warnings] == [
        f"{file}: confluent.license.topic.replication.factor",
        f"{file}: cruise.control.metrics.topic",
    ]
    for name, text in (("ours.properties", "moldau.what.ever=1"), ("ours.toml", "what.ever = 1")):
        (tmp_path / name).write_text(text)
        with pytest.raises(ConfigError, match=r"unknown setting .*what\.ever"):
            loaded(files=[str(tmp_path / name)])


@pytest.mark.parametrize(
    "content",
    [
        "# Größe\nnode.id=2\n".encode("latin-1"),
        b"\xef\xbb\xbfnode.id=2\r\n",
        b"\xef\xbb\xbf# a comment\r\nnode.id=2",
    ],
    ids=["Latin-1", "byte order mark", "comment behind a mark"],
)
def test_latin_1_and_byte_order_marks_are_accepted_in_files(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "server.properties"
    file.write_bytes(content)
    assert loaded(files=[str(file)]) == LoadedSettings({"node.id": "2"}, [], {"node.id": str(file)})


def test_values_are_resolved_through_config_providers(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    provider = "org.apache.kafka.common.config.provider.EnvVarConfigProvider"
    file.write_text(f"config.providers=env\nconfig.providers.env.class={provider}\nnode.id=${{env:ID}}\n")
    assert loaded(files=[str(file)], environment={"ID": "7"}) == LoadedSettings(
        {"node.id": "7"}, [], {"node.id": str(file)}
    )
    with pytest.raises(ConfigError, match=r"server.properties: \$\{env:ID\} has no value"):
        loaded(files=[str(file)])


def test_impossible_values_stop_and_name_their_source() -> None:
    with pytest.raises(ConfigError, match=r"-X: Invalid value 0 for configuration num.partitions"):
        loaded({"num.partitions": "0"})
    with pytest.raises(ConfigError, match=r"variable KAFKA_NODE_ID: Invalid value one"):
        loaded(environment={"KAFKA_NODE_ID": "one"})


def test_keys_of_kafkas_that_do_nothing_here_warn() -> None:
    settings = loaded(
        {
            "num.network.threads": "3",
            "zookeeper.connect": "z:2181",
            "listener.name.internal.gssapi.sasl.jaas.config": "x",
        }
    )
    assert settings.values == {}
    assert len(settings.warnings) == 3
    assert all("has no effect: " in warning for warning in settings.warnings)
    accepted = loaded({"compression.type": "zstd"})
    assert accepted.values == {"compression.type": "zstd"}
    assert accepted.warnings == ["-X: compression.type is accepted, but has no effect in this release"]
    assert loaded({"compression.type": "producer"}).warnings == []


def test_a_doubtful_value_is_accepted_with_a_warning() -> None:
    doubting = Option("a", "a", str, "", "", doubt=lambda text: f"{text}?" if text else None)
    warned = load({"a": doubting}, flags={"a": RawSetting("b", "-X")}, environment={}, files=(), mode={})
    assert (warned.values, warned.warnings) == ({"a": "b"}, ["-X: a: b?"])


def test_image_variables_are_ignored_and_unknown_ones_cause_a_warning() -> None:
    settings = loaded(environment={"KAFKA_HEAP_OPTS": "-Xmx1G", "KAFKA_NO_SUCH": "10.0.0.1"})
    assert settings.values == {}
    assert settings.warnings == ["variable KAFKA_NO_SUCH ignored: neither Kafka nor Moldau has a setting no.such"]


def test_aliases_of_settings_map_to_their_main_names() -> None:
    assert loaded({"log.dir": "/a", "broker.id": "7"}).values == {"log.dirs": "/a", "node.id": "7"}
    assert loaded({"log.dir": "/flag"}, {"KAFKA_LOG_DIRS": "/variable"}).values == {"log.dirs": "/flag"}


def test_toml_tables_lists_and_booleans_become_settings(tmp_path: Path) -> None:
    file = tmp_path / "moldau.toml"
    file.write_text('log.dirs = ["/a", "/b"]\n[auto.create]\ntopics.enable = false\n[moldau]\ndurability = "synced"\n')
    assert loaded(files=[str(file)]).values == {
        "log.dirs": "/a,/b",
        "auto.create.topics.enable": "false",
        "moldau.durability": "synced",
    }


@pytest.mark.parametrize(
    ("name", "content", "problem"),
    [
        ("a.toml", b"x = ", "a.toml"),
        ("a.toml", b"log.dirs = 2026-01-01", "must be a string, a number"),
        ("a.properties", b"\xff\xfe\x00", "save it as UTF-8"),
        ("a.properties", b"a=\\uzz", "broken escape"),
    ],
)
def test_broken_files_are_config_errors(tmp_path: Path, name: str, content: bytes, problem: str) -> None:
    (tmp_path / name).write_bytes(content)
    with pytest.raises(ConfigError, match=problem):
        loaded(files=[str(tmp_path / name)])


@pytest.mark.parametrize(("name", "text"), [("a.properties", "log.dirs=/é\n"), ("a.toml", 'log.dirs = "/é"\n')])
def test_properties_and_toml_files_are_read_in_any_encoding(tmp_path: Path, name: str, text: str) -> None:
    for form, content in saved(text).items():
        (tmp_path / name).write_bytes(content)
        assert loaded(files=[str(tmp_path / name)]).values == {"log.dirs": "/é"}, form


def test_a_missing_file_is_a_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        loaded(files=[str(tmp_path / "absent")])


def test_all_errors_are_reported_at_once_with_their_sources() -> None:
    with pytest.raises(ConfigError) as caught:
        loaded({"num.partitions": "x", "no.such.key": "1"}, {"MOLDAU_NODE_ID": "y"})
    assert [line.partition(":")[0] for line in str(caught.value).splitlines()] == [
        "variable MOLDAU_NODE_ID",
        "-X",
        "-X",
    ]
    settings = loaded({"num.partitions": "2"}, {"MOLDAU_NODE_ID": "3"})
    assert settings.sources == {"num.partitions": "-X", "node.id": "variable MOLDAU_NODE_ID"}


def test_a_secret_on_the_command_line_is_warned_of() -> None:
    options = {"a.password": Option("a.password", field="", type=str, default="", doc="", secret=True)}
    for source, warned in (("flags", True), ("environment", False)):
        given = {"a.password": RawSetting("hunter2", "-X a.password")} if source == "flags" else {}
        variables = {} if given else {"MOLDAU_A_PASSWORD": "hunter2"}
        settings = load(options, flags=given, environment=variables, files=[], mode={})
        assert settings.values == {"a.password": "hunter2"}
        assert ["the process list" in warning for warning in settings.warnings] == [True] * warned
        assert "hunter2" not in str(settings.warnings)


def test_users_of_a_jaas_file_are_weaker_than_settings(tmp_path: Path) -> None:
    path = tmp_path / "jaas.conf"
    module = "org.apache.kafka.common.security.plain.PlainLoginModule required"
    path.write_text(f'KafkaServer {{ {module} user_a="file"; }};')
    environment = {"KAFKA_OPTS": f"-Djava.security.auth.login.config={path}", "KAFKA_LISTENERS": "A://:1,B://:2"}
    key, other = (f"listener.name.{name}.plain.sasl.jaas.config" for name in "ab")
    values = loaded({other: f'{module} user_a="given";'}, environment).values
    assert values == {key: f'{module} user_a="file";', other: f'{module} user_a="given";'}
    nodes = {"KAFKA_LISTENERS": "B://:2", "KAFKA_CONTROLLER_LISTENER_NAMES": "A"}
    assert key in loaded({}, {**environment, **nodes}).values, "a broker logs in where only controllers listen"
    path.unlink()
    assert "No such file" in " ".join(loaded({}, environment).warnings)
