"""Offset ranges of partitions, and the warning about seconds that were given as milliseconds."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.cli.common.errors import CliError
from moldau.cli.common.offset_ranges import offset_ranges_of, warn_if_not_milliseconds
from tests.support.cli.fake_cluster import FakeCluster


def test_partitions_without_a_leader_are_named() -> None:
    cluster: Any = FakeCluster(ends={("a", 0): 10})
    assert offset_ranges_of(cluster, [("a", 0)]) == ({("a", 0): 0}, {("a", 0): 10})
    cluster.leaderless = {("a", number) for number in range(1, 8)}
    with pytest.raises(
        CliError, match=r"no leader, or their leader does not respond: a-1, a-2, a-3, a-4, a-5 and 2 more$"
    ):
        offset_ranges_of(cluster, [("a", number) for number in range(8)])


@pytest.mark.parametrize(
    ("text", "moment"),
    [("@1766400000", "1970-01-21T10:40:00Z"), ("@20261222", "1970-01-01T05:37:41Z")],
)
def test_seconds_and_dates_without_dashes(text: str, moment: str, capsys: pytest.CaptureFixture[str]) -> None:
    warn_if_not_milliseconds(text)
    assert moment in capsys.readouterr().err


@pytest.mark.parametrize("text", ["@0", "@1766400000000", "@1999-01-01", "1766400000", "-10", "@", "@" + "9" * 30])
def test_plausible_times_get_no_warning(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    warn_if_not_milliseconds(text)
    assert capsys.readouterr().err == ""
