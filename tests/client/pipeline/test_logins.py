"""Reports behind logins: the poller sends the user's own, and a message that may quote a record needs READ."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from moldau.client.pipeline.model import RecordPosition
from moldau.client.pipeline.parts import PartAddress, PartPoller, PartStatus
from moldau.client.pipeline.reports import ProgramReport
from tests.client.pipeline.local_program import running_here
from tests.support.apps.shop_processes import ShopProcess
from tests.support.security.limited_user import team_in
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_a_program_s_status_follows_the_acls(tmp_path: Path) -> None:
    with team_in(tmp_path / "data") as team:
        team.create("numbers", "checked")
        team.produce("numbers", b"one")
        login = [f"-X{name}={value}" for name, value in team.admin.settings.items() if name.startswith(("sa", "se"))]
        strict = ShopProcess("strict", tmp_path, team.admin.bootstrap, "--login", *login)

        def status(settings: Mapping[str, str]) -> PartStatus[ProgramReport]:
            return PartPoller(PartAddress("", strict.url), ProgramReport, settings, 30, "").poll()

        def message(settings: Mapping[str, str]) -> str:
            report = status(settings).report
            if report is None or not report.errors or not report.errors[0].reason:
                return ""
            assert report.errors[0].record == RecordPosition("numbers", 0, 0)
            return report.errors[0].message

        team.allow("describe on group strict", "describe on topic numbers")
        with running_here(strict, SHOP_IS_FIXED="1"):
            wait_until(lambda: bool(message(team.admin.settings)), "the dropped record")
            assert "JSON is malformed" in message(team.admin.settings)
            assert "needs READ on its topic" in message(team.bob.settings)
            anonymous = status({})
            assert (anonymous.report, "responds:" in anonymous.problem) == (None, True)
