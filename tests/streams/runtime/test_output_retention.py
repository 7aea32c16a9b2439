"""The warning about results that retention will delete."""

from __future__ import annotations

import pytest

from moldau.client.errors import NotFound
from moldau.client.model import ConfigDescription
from moldau.core.base.options import MS_PER_DAY
from moldau.streams.runtime.output_retention import RetentionWatch


@pytest.mark.parametrize(
    ("configs", "warnings"),
    [
        ({"retention.ms": "1000"}, 1),
        ({"retention.ms": "1000", "cleanup.policy": "compact,delete"}, 1),
        (None, 1),
        ({"retention.ms": "-1"}, 0),
        ({"retention.ms": str(9 * MS_PER_DAY)}, 0),
        ({"cleanup.policy": "compact"}, 0),
        ({"message.timestamp.type": "LogAppendTime"}, 0),
    ],
)
def test_old_results_get_one_warning_if_they_expire(
    configs: dict[str, str] | None, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    described = []

    def describe(topic: str) -> list[ConfigDescription]:
        described.append(topic)
        if configs is None:
            raise NotFound(topic)
        return [ConfigDescription(name, value, "") for name, value in configs.items()]

    watch = RetentionWatch(describe, ["internal"])
    now_ms = 8 * MS_PER_DAY
    for _ in range(2):
        watch.check({"old": 1, "internal": 1, "new": now_ms, "untimed": None}, now_ms)
    assert described == ["old"]
    assert caplog.text.count("moldau topic alter old --set retention.ms") == warnings


def test_the_warning_about_dead_letters_names_the_new_defaults(caplog: pytest.LogCaptureFixture) -> None:
    RetentionWatch(lambda _: [], [], ["dead"]).check({"results": 1, "dead": 1}, 8 * MS_PER_DAY)
    assert ['defaults = "0.7"' in message for message in caplog.messages] == [False, True]
