"""The warning that unparsed lines are stored as JSON strings."""

from __future__ import annotations

import pytest

from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.quoted_lines import warn_of_quoted_lines
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import ConnectRig

SOURCE = {"name": "lines", "connector.class": "FileStreamSource", "file": "app.log", "topic": "lines"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("settings", "value", "warnings"),
    [
        ({}, b'"0"', 1),
        ({"value.converter.schemas.enable": "false"}, b'"0"', 0),
        ({"value.converter": "StringConverter"}, b"0", 0),
    ],
)
def test_quoted_lines_cause_a_warning_whose_advice_works(
    rig: ConnectRig, caplog: pytest.LogCaptureFixture, settings: dict[str, str], value: bytes, warnings: int
) -> None:
    rig.grow(1)
    rig.once(SOURCE | {"file": str(rig.input)} | settings)
    assert rig.values() == [value]
    assert caplog.text.count("in quotes") == warnings


@pytest.mark.parametrize(
    ("settings", "worker_settings"),
    [
        ({"parser": "auto"}, {}),
        ({"container.format": "cri"}, {}),
        ({"transforms": "a", "transforms.a.type": "Parse", "transforms.a.parser": "json"}, {}),
        ({}, {"value.converter": "JsonConverter"}),
        ({}, {"value.converter.schemas.enable": "false"}),
    ],
)
def test_a_chosen_format_causes_no_warning(
    caplog: pytest.LogCaptureFixture, settings: dict[str, str], worker_settings: dict[str, str]
) -> None:
    worker = WorkerSettings(worker_settings)
    warn_of_quoted_lines(validate_config(SOURCE | settings, worker), worker)
    assert "in quotes" not in caplog.text
