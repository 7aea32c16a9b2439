"""The masks of a sink's inputs apply to its dead letters."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.config import SinkSettings
from tests.support.apps.connect_rig import ConnectRig
from tests.support.clients.producing import produce
from tests.support.security.followed_masks import hidden_fields, mask_of
from tests.support.security.limited_user import team_in

DEAD = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
ERROR_TEXT = "__connect.errors.exception.message"


def test_dead_letters_inherit_the_masks_of_all_matching_topics(rig: ConnectRig) -> None:
    Admin(rig.connection).create_topic("links", 1, 1, {})
    for topic in ("lines", "links"):
        produce(rig.connection, topic, [b"{"])
    sink = rig.sink(**DEAD, **{"topics.regex": "li.*"})
    del sink["topics"]
    assert rig.once(sink).skipped == 2
    for topic in ("lines", "links"):
        mask = mask_of(rig.connection, "dead", "email", topic)
        assert hidden_fields(mask) == {"email"}
        assert set(mask.headers) == {ERROR_TEXT}
    assert not mask_of(rig.connection, "dead", "email", "other")


def test_earlier_dead_letters_are_declared_without_a_new_one(rig: ConnectRig) -> None:
    Admin(rig.connection).create_topic("dead", 1, 1, {})
    rig.produce(b"1")
    assert rig.once(rig.sink(**DEAD)).skipped == 0
    assert hidden_fields(mask_of(rig.connection, "dead", "email", "lines")) == {"email"}


@pytest.mark.slow
def test_the_documented_rights_suffice(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with team_in(tmp_path / "data") as team:
        team.create("lines")
        team.allow("read on topic lines", "read on group connect-out", "write,create on topic dead")
        team.produce("lines", b"{")
        rig = ConnectRig(tmp_path, team.bob)
        assert rig.once(rig.sink(**DEAD)).skipped == 1
        assert hidden_fields(mask_of(team.admin, "dead", "email", "lines")) == {"email"}
    assert "origins" not in caplog.text


def test_a_pattern_does_not_match_the_topics_with_declarations() -> None:
    matches = SinkSettings({"topics.regex": ".*", "errors.deadletterqueue.topic.name": None}).topic_filter()
    assert matches("orders")
    assert not matches("connect-shop-moldau-origins")
