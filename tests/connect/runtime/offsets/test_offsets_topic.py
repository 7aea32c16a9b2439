"""A team's worker keeps its offsets in its own topic, and one that used the shared topic continues there."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.offsets.offset_admin import list_offsets
from moldau.connect.runtime.offsets.offsets_topic import offsets_topic
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import ConnectRig
from tests.support.security.limited_user import team_in
from tests.support.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("topic", ["red.connect-offsets", "connect-offsets"])
def test_a_source_stays_with_the_topic_that_it_started_with(tmp_path: Path, topic: str) -> None:
    with team_in(tmp_path / "data") as team:
        team.create("lines")
        team.allow("write on topic lines", "write on transactional-id red.connect-lines-0")
        team.allow(f"read,write,create,describe-configs on topic {topic}")
        rig = ConnectRig(tmp_path, team.bob)
        rig.grow(3)
        with rig.worker(group_id="red.connect") as worker:
            config = worker.create(rig.source()).config
            wait_until(
                lambda: (
                    bool(Admin(team.bob).topics()[1:])
                    and bool(list_offsets(config.name, worker.settings, team.bob, is_source=True))
                )
            )
        assert {each.name for each in Admin(team.bob).topics()} == {"lines", topic}
        team.allow("all on topic *")
        assert offsets_topic(team.bob, worker.settings, "lines") == topic
        named = WorkerSettings({"group.id": "red.connect", "offset.storage.topic": "named"})
        assert offsets_topic(team.bob, named, "lines") == "named"
