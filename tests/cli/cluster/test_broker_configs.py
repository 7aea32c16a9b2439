"""`moldau cluster alter` on one broker."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.commands import Commands


def test_alter_reads_a_file_hides_secrets_and_rejects_bad_arguments(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "new.properties"
    file.write_text("log.retention.ms=7000000\r\nmy.plugin.password=hunter2\r\n", encoding="utf-16")
    with InProcessBroker(tmp_path / "data") as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        rows = moldau.json(f"cluster alter 1 --from-file {file}")
        assert [row["value"] for row in rows] == ["7000000", "[hidden]"]
        assert "no broker lists a setting my.plugin.password" in moldau.err
        assert "7000000" in [row["value"] for row in moldau.json("cluster config 1")]
        for line in ("alter --set a=1", "alter 1 --default --set a=1", "alter 1", "alter 1 --set a=1 --reset a"):
            moldau(f"cluster {line}", Exit.USAGE)
        moldau("cluster config 1 --default", Exit.USAGE)
        assert "broker 9 is not running" in moldau("cluster alter 9 --set a=1", Exit.NOT_FOUND)
