"""How a connector chooses its set of defaults."""

import pytest

from moldau.connect import BadSettings, Setting, SinkConnector
from moldau.connect.runtime import config
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError

LAKE = {"name": "lake", "connector.class": "S3Sink", "topics": "logs", "s3.bucket.name": "lake"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own", "worker", "variable", "extractor"),
    [
        ({}, {}, "", "Wallclock"),
        ({}, {}, "0.7", "Record"),
        ({}, {"defaults": "0.6"}, "0.7", "Wallclock"),
        ({"defaults": "0.7"}, {"defaults": "0.6"}, "0.6", "Record"),
        ({"defaults": "0.7", "timestamp.extractor": "Wallclock"}, {}, "0.7", "Wallclock"),
    ],
)
def test_a_setting_wins_then_the_connectors_set_then_the_workers(monkeypatch, own, worker, variable, extractor):
    monkeypatch.setenv("MOLDAU_DEFAULTS", variable)
    validated = config.validate_config(LAKE | own, WorkerSettings(worker))
    assert validated.make().extractor == extractor
    assert validated.given == LAKE | own  # what the worker stores and shows does not freeze the set


def test_an_unknown_set_is_rejected(monkeypatch):
    files = {"name": "out", "connector.class": "FileStreamSink", "topics": "logs", "file": "out"}
    with pytest.raises(BadSettings, match=r"defaults: Invalid value '0\.9'"):
        config.validate_config(files | {"defaults": "0.9"}, WorkerSettings({}))
    with pytest.raises(BadSettings, match=r"defaults: Invalid value '0\.9'"):
        WorkerSettings({"defaults": "0.9"})
    monkeypatch.setenv("MOLDAU_DEFAULTS", "0.9")
    with pytest.raises(ConfigError, match=r"MOLDAU_DEFAULTS=0\.9"):
        WorkerSettings({})


def test_a_users_connector_keeps_its_own_setting_of_that_name(monkeypatch):
    class Filling(SinkConnector):
        fill = Setting("defaults", str, doc="The values of missing fields.")

        def start(self):
            pass

        def put(self, records):
            pass

    monkeypatch.setattr(config, "find", lambda _: Filling)
    given = {"name": "fill", "connector.class": "Filling", "topics": "logs", "defaults": "a=1"}
    assert config.validate_config(given, WorkerSettings({})).make().fill == "a=1"
