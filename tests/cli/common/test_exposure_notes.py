"""The warning of the console and the SQL port if masks do not follow their data."""

from __future__ import annotations

import threading

import pytest

from moldau.cli.common import exposure_notes
from moldau.cli.common.exposure_notes import LINES_MAX, exposure_warnings, start_exposure_check
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.net.sasl_mechanisms import without_login
from moldau.client.net.user_logins import LoginTarget
from moldau.core.base.defaults import new_default_advice
from moldau.serialization.masks.rules import MaskingRules
from tests.support.brokers.ports import refusing_port
from tests.support.column_copies import create, create_contacts, rules_in
from tests.support.security.limited_user import team_in


def warnings_of(*results):
    """Each check gets the next result, and the last one repeats."""
    pending = list(results)

    def find():
        result = pending.pop(0) if len(pending) > 1 else pending[0]
        if isinstance(result, Exception):
            raise result
        return result

    return list(exposure_warnings(find, sleep=lambda _: None))


@pytest.fixture
def printed(monkeypatch, capsys):
    """Runs one check to its end, and returns its lines."""
    monkeypatch.setattr(exposure_notes, "_PAUSES_S", (0.0,))

    def check(rules, follow_origins, connection):
        before = set(threading.enumerate())
        start_exposure_check(rules, follow_origins, [LoginTarget("", connection)])
        for thread in set(threading.enumerate()) - before:
            if thread.name == "exposures":
                thread.join()
        return capsys.readouterr().err.splitlines()

    return check


def test_each_exposure_is_named_once_after_the_advice():
    lines = warnings_of(["a"], ["a", "b"])
    assert new_default_advice("follow-origins") in lines[0]
    assert lines == [lines[0], "warning: not masked: a", lines[0], "warning: not masked: b"]


def test_a_cluster_that_starts_later_is_checked_again():
    lines = warnings_of(Unreachable("down"), Unreachable("down"), ["a"])
    assert "cannot be listed (down)" in lines[0]
    assert lines[2:] == ["warning: not masked: a"]


def test_without_exposures_one_line_warns():
    (line,) = warnings_of([])
    assert line.startswith("warning: masks do not follow their data")


def test_the_list_is_bounded():
    lines = warnings_of([str(number) for number in range(LINES_MAX + 7)])
    assert len(lines) == LINES_MAX + 2
    assert "7 more" in lines[-1]


def test_only_rules_without_the_setting_warn(printed, tmp_path):
    with refusing_port() as port:
        down = Connection.build(f"127.0.0.1:{port}", "")
        assert len(printed(rules_in(tmp_path), None, down)) == 1
        assert printed(rules_in(tmp_path), False, down) == []
        assert printed(rules_in(tmp_path, follows=True), None, down) == []
        assert printed(MaskingRules(), None, down) == []


def test_the_servers_own_login_is_used(printed, tmp_path):
    rules = rules_in(tmp_path)
    with team_in(tmp_path / "broker") as team:
        create(team.admin, "customers")
        create_contacts(team.admin)
        assert printed(rules, None, team.admin)[1:] == ["warning: not masked: view contacts: column address"]
        (line,) = printed(rules, None, without_login(team.admin))
        assert "the server has no login of its own" in line
