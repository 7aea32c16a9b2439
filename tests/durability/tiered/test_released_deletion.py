"""A tiered topic that an earlier release deleted is restored by today's code."""

import json
import time
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.base.clock import SystemClock
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.samples import unpack_sample
from tests.support.waiting import wait_until
from tests.support.workloads.tiered_topic import QUICK_STAMPS, TieredTopic, objects, tiered_settings

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

SAMPLE_TAKEN_MS = 1_798_836_949_000


def test_topics_that_0_5_deleted_are_restored_and_purged(tmp_path, capsys, monkeypatch):
    """Release 0.5 (8e0d02014) wrote the data directory and the bucket.

    It had uploaded 100 records each of `logs` and `secrets`, and then deleted both with the default delay of a day.
    """
    age_ms = int(time.time() * 1000) - SAMPLE_TAKEN_MS
    monkeypatch.setattr(SystemClock, "wall_ms", lambda _clock: int(time.time() * 1000) - age_ms)
    unpack_sample(Path(__file__).with_name("deleted_8e0d02014.tar.xz"), tmp_path)
    folder = tmp_path / "archive"
    bucket = f"-Xmoldau.remote.storage.url=file://{folder}"
    assert run(["remote", "list", bucket, "--output", "json"]) == Exit.OK
    purge_days = {row["topic"]: row["purge_at"][:10] for row in json.loads(capsys.readouterr().out)}
    assert purge_days == {"logs": "2027-01-02", "secrets": "2027-01-02"}
    with ThreadedBroker(tmp_path / "node", tiered_settings(folder) | QUICK_STAMPS) as broker:
        moldau = Commands(broker.bootstrap, capsys)
        moldau("topic delete secrets --purge --yes")
        wait_until(lambda: not objects(folder, "secrets/*/0/*"), "the objects of `secrets` are deleted")
        moldau(f"remote restore logs {bucket}")
        assert TieredTopic(broker.bootstrap).read() == list(range(100))
