"""`moldau cluster features`, `upgrade` and `downgrade` on one broker."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from tests.support.brokers.in_process import InProcessBroker
from tests.support.cli.commands import Commands


def test_mistakes_change_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with InProcessBroker(tmp_path) as broker:
        moldau = Commands(f"127.0.0.1:{broker.port}", capsys)
        before = moldau.json("cluster features")
        assert "cluster downgrade" in moldau("cluster upgrade --feature group.version=0", Exit.USAGE)
        assert "cluster upgrade" in moldau("cluster downgrade --feature group.version=2", Exit.USAGE)
        assert "does not know" in moldau("cluster upgrade --feature grup.version=1", Exit.NOT_FOUND)
        assert "does not know" in moldau("cluster downgrade --feature streams.version=0")
        assert "twice" in moldau("cluster upgrade --feature a=1 --feature a=2", Exit.USAGE)
        for level in ("", "-1", "32768", "new"):
            assert "a level is a number" in moldau(f"cluster upgrade --feature group.version={level}", Exit.USAGE)
        assert "pass --yes" in moldau("cluster downgrade --unsafe --feature group.version=0", Exit.USAGE)
        assert "nothing was changed" in moldau("cluster upgrade --feature group.version=1")
        assert moldau.json("cluster features") == before
