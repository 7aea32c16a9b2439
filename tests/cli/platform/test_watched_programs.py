"""With --watch, `keep-state` covers one edit of a stream program."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from moldau.cli.common.platform_file import PartKind
from moldau.cli.platform.parts.messages import PartSpec
from moldau.cli.platform.watch import PlatformWatcher

PLAIN = PartSpec(PartKind.STREAMS, "streams.p", {"app": "p:app"})
KEEPING = PartSpec(PartKind.STREAMS, "streams.p", {"app": "p:app", "keep-state": "true"})


@pytest.mark.parametrize(
    ("declared", "running", "was_ready", "expected"),
    [
        (KEEPING, KEEPING, True, PLAIN),
        (KEEPING, PLAIN, False, PLAIN),
        (KEEPING, KEEPING, False, KEEPING),
        (PLAIN, PLAIN, True, KEEPING),
    ],
)
def test_keep_state_ends_with_the_first_start(
    declared: PartSpec, running: PartSpec, was_ready: bool, expected: PartSpec
) -> None:
    supervisor = Mock(parts={}, platform=Mock(specs={"streams.p": declared}))
    watcher = PlatformWatcher(supervisor, Path("platform.toml"), Mock())
    supervisor.parts["streams.p"] = SimpleNamespace(spec=running, was_ready=Mock(is_set=lambda: was_ready))
    assert watcher._without_used_option(KEEPING) == expected
