"""`moldau apply`, `diff` and `export` as commands. On real clusters: tests/interop/commands/test_apply.py."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.in_process import InProcessBroker

CLUSTER = """
acls = ['allow User:müller read on topic prefixed "a b"', "deny User:* write on topic orders from 10.0.0.1"]
quotas = [
  {user = "<default>", producer_byte_rate = 1048576}, {client-id = "a", request_percentage = 12.5},
  {user = "CN=a,O=b", producer_byte_rate = 7},
]

[topics.orders]
partitions = 2
config = {"cleanup.policy" = "compact, delete", "min.cleanable.dirty.ratio" = 0.50}

[users."müller"]
password = {generate = "password"}
mechanisms = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
"""


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with InProcessBroker(tmp_path_factory.mktemp("apply")) as broker:
        yield f"127.0.0.1:{broker.port}"


@pytest.mark.slow
def test_diff_export_and_apply_agree_on_the_declared_state(
    bootstrap: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "cluster.toml"
    file.write_text("[topics.orders]\npartitions = 2\n")
    options = ["-f", str(file), "-b", bootstrap]
    assert run(["diff", *options]) == Exit.CHECK_FAILED
    assert capsys.readouterr().out == "+ topic orders (2 partitions)\n"
    assert run(["apply", *options, "--dry-run"]) == Exit.OK
    assert run(["apply", *options]) == Exit.USAGE  # nobody can be asked
    assert run(["apply", *options, "--yes"]) == Exit.OK
    assert "1 of 1 changes made" in capsys.readouterr().err
    assert run(["apply", *options]) == Exit.OK
    assert run(["export", "topics", "-b", bootstrap]) == Exit.OK
    said = capsys.readouterr()
    assert "passwords are not exported" in said.err
    (tmp_path / "all.toml").write_text(said.out)
    assert run(["diff", "-f", str(tmp_path / "all.toml"), "-b", bootstrap]) == Exit.OK
    file.write_text("[topics.orders]\npartitions = 1\n")
    assert run(["apply", *options, "--yes"]) == Exit.ERROR
    assert "nothing was changed" in capsys.readouterr().err
    file.write_text("acls = []")
    assert run(["apply", *options, "--prune", "--set", "others", "--yes"]) == Exit.OK
    assert run(["apply", *options, "--prune", "--yes"]) == Exit.OK
    assert "- topic orders" in capsys.readouterr().out


@pytest.mark.slow
def test_an_export_makes_another_cluster_the_same(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cluster.toml").write_text(CLUSTER)
    settings = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with InProcessBroker(tmp_path / "one", settings) as one, InProcessBroker(tmp_path / "other", settings) as other:
        here, there = (["-b", f"127.0.0.1:{broker.port}"] for broker in (one, other))
        assert run(["apply", "-f", "cluster.toml", "--yes", *here]) == Exit.OK
        capsys.readouterr()
        for form in ("toml", "yaml", "json"):
            assert run(["export", "--format", form, *here]) == Exit.OK
            whole = capsys.readouterr().out
            (tmp_path / form).mkdir()
            (tmp_path / form / f"all.{form}").write_text(whole)
            assert run(["apply", "-f", form, "--yes", *there]) == Exit.OK
            capsys.readouterr()
            assert run(["export", "--format", form, *there]) == Exit.OK
            assert capsys.readouterr().out == whole
    assert [path.name for path in tmp_path.rglob("*.password")] == ["müller.password"], "made once"


def test_an_empty_file_deletes_nothing(bootstrap: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A failed command leaves such a file: `moldau export > cluster.toml`."""
    file = tmp_path / "cluster.toml"
    file.write_text("[topics.kept]\n")
    options = ["-f", str(file), "-b", bootstrap, "--set", "emptied", "--yes"]
    assert run(["apply", *options]) == Exit.OK
    file.write_text("\n")
    assert run(["apply", *options]) == Exit.OK
    assert run(["apply", *options, "--prune"]) == Exit.ERROR
    assert "cluster.toml is empty: --prune would delete everything it declared" in capsys.readouterr().err
    file.write_text("topics = {}")
    assert run(["apply", *options, "--prune"]) == Exit.OK
    assert "- topic kept" in capsys.readouterr().out


def test_prune_keeps_the_settings_of_a_recreated_topic(
    bootstrap: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "cluster.toml"
    file.write_text('[topics.again.config]\n"retention.ms" = 1000\n"flush.ms" = 5\n')
    options = ["-f", str(file), "-b", bootstrap, "--set", "again", "--yes", "--prune"]
    assert run(["apply", *options]) == Exit.OK
    file.write_text('[topics.again.config]\n"retention.ms" = 1000\n')
    assert run(["apply", *options]) == Exit.OK
    assert "- setting again flush.ms" in capsys.readouterr().out
    assert run(["topic", "delete", "again", "-b", bootstrap, "--yes"]) == Exit.OK
    assert run(["topic", "create", "again", "-b", bootstrap, "-X", "retention.ms=2000"]) == Exit.OK
    file.write_text("topics = {}")
    capsys.readouterr()
    assert run(["apply", *options]) == Exit.OK
    assert capsys.readouterr().out == ""


def test_connectors_need_their_worker(bootstrap: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "a.toml").write_text('[connectors.logs]\n"connector.class" = "x"\n')
    assert run(["diff", "-f", str(tmp_path), "-b", bootstrap]) == Exit.USAGE
    assert run(["export", "connectors", "-b", bootstrap]) == Exit.USAGE
    assert capsys.readouterr().err.count("--connect URL") == 2


def test_another_replication_factor_does_not_block_the_other_changes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "cluster.toml"
    with InProcessBroker(tmp_path / "data") as broker:
        options = ["-f", str(file), "-b", f"127.0.0.1:{broker.port}"]
        file.write_text("[topics.orders]\nreplicas = 1\n")
        assert run(["apply", *options, "--yes"]) == Exit.OK
        file.write_text("[topics.orders]\nreplicas = 3\n[topics.payments]\n")
        capsys.readouterr()
        assert run(["apply", *options, "--yes"]) == Exit.CHECK_FAILED
        printed = capsys.readouterr()
        assert "+ topic payments" in printed.out
        assert "skipped: topic orders has 1 replicas, but 3 are declared" in printed.err
        assert run(["diff", *options]) == Exit.CHECK_FAILED
        assert capsys.readouterr().out == ""
