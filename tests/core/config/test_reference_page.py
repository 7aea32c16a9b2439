"""The settings page is what the tables say."""

from __future__ import annotations

from pathlib import Path

import moldau
from moldau.core.config import kafka_keys, reference_page
from moldau.core.config.node_config import options
from moldau.core.metadata.configs.config_records import topic_options

PAGE = Path(moldau.__file__).parents[1] / "docs" / "reference" / "config.md"


def test_the_page_is_up_to_date() -> None:
    assert PAGE.read_text() == reference_page.page(), "run: moldau config reference > docs/reference/config.md"


def test_every_setting_is_on_it() -> None:
    page = reference_page.page()
    shown = [*options().values(), *topic_options().values()]
    assert [row.key for row in shown if not row.internal and f"`{row.key}`" not in page] == []
    assert "internal.segment.bytes" not in page
    assert "*`preallocate`*" in page
    assert "`log.retention.ms`, `log.retention.minutes`, `log.retention.hours`" in page


def test_the_families_without_effect_contain_no_working_setting() -> None:
    page = reference_page.page().partition("## Settings of Kafka without effect")[2]
    beginnings = [part[:-1] for part in page.split("`") if part.endswith(".*")]
    assert "zookeeper." in beginnings
    assert [key for key in options() if key.startswith(tuple(beginnings))] == []
    idle = kafka_keys.PUBLIC - set(options()) - set(kafka_keys.ALIASES) - {kafka_keys.PROVIDERS}
    assert [key for key in idle if f"`{key}`" not in page and not key.startswith(tuple(beginnings))] == []
