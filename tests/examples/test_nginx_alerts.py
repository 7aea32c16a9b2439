"""The alert on nginx's error rate: one call for the sample's bad minute, despite a broken line and a busy webhook."""

from __future__ import annotations

import json
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.apps.example_project import FREE_PORTS, copy_of, sample
from tests.support.apps.web_server import Reply, WebServer

pytestmark = pytest.mark.external


def test_the_bad_minute_is_reported(tmp_path: Path) -> None:
    project = copy_of("nginx_alerts", tmp_path)
    log = tmp_path / "access.log"
    lines = sample(project).splitlines(keepends=True)
    log.write_text("".join([*lines[:30], "not a request\n", *lines[30:]]))
    with WebServer() as webhook:
        webhook.script = [Reply(503)]
        assert project.run("--once", *FREE_PORTS, ACCESS_LOG=str(log), WEBHOOK_URL=webhook.url) == 0, project.output
    start = datetime.strptime(lines[120].split("[")[1].split("]")[0], "%d/%b/%Y:%H:%M:%S %z")
    alert = {"window_start": start.timestamp() * 1000, "requests": 60, "errors": 15, "rate": 0.25}
    assert [json.loads(each.body) for each in webhook.accepted] == [alert]
