"""Provides two simulated clusters."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.virtual_cluster.mirror_pair import Pair


@pytest.fixture
def pair(caplog: pytest.LogCaptureFixture) -> Iterator[Pair]:
    yield (sites := Pair())
    sites.source.close()
    sites.copy.close()
    assert not [record.exc_text for record in caplog.get_records("call") if record.exc_info]
