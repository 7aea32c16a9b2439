"""A stream program names the rights that it lacks, and starts without those that it may never need."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest
from confluent_kafka import KafkaException

from moldau.streams import App, count
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.security.limited_user import advised, team_in


class View(msgspec.Struct):
    page: str


@pytest.mark.slow
def test_missing_rights_on_internal_and_dead_letter_topics_are_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = App("app", settings={"state.dir": str(tmp_path / "state")})
    app.stream("views", value=View, dead_letters="bad").group_by("page").aggregate("n", n=count())
    with team_in(tmp_path / "data") as team:
        team.create("views", "bad", "app-n-changelog", "app-n-repartition")
        team.allow("read on topic views", "read on group app", "write on transactional-id prefixed app-")
        team.allow("read,write on topic app-n-changelog")
        with pytest.raises(KafkaException) as denied:
            StreamWorker(app.plan(), team.bob, ShutdownFlag(), once=True).run()
        internal = "read,write,create,delete,describe-configs on topic prefixed app-"
        assert advised(denied.value) == [internal, "write on topic bad"]

        team.allow("read,write on topic app-n-repartition")  # topics that exist need no CREATE
        team.produce("views", b"no JSON")
        with pytest.raises(KafkaException) as denied:
            StreamWorker(app.plan(), team.bob, ShutdownFlag(), once=True).run()
        assert "Starting without write on topic bad" in caplog.text
        assert advised(denied.value) == ["write on topic bad"]
        assert "trying again" not in caplog.text
