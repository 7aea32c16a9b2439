"""Declared settings: what texts mean, and what is refused under which name."""

from __future__ import annotations

import pytest

from moldau.connect import BadSettings, Secret, Setting, SourceConnector
from moldau.connect.settings import declared


class Base(SourceConnector):
    topic = Setting("topic", str, doc="Where to.")

    def start(self, positions: object) -> None: ...

    def poll(self, wait_s: float) -> None: ...


class Full(Base):
    mode = Setting("mode", str, "bulk", allowed=["bulk", "incrementing"], doc="How.")
    rows = Setting("batch.rows", int, 100, least=1, most=1000, doc="How many.")
    wait = Setting("wait", float, 1.5, doc="How long.")
    fields = Setting("fields", list[str], [], doc="Which.")
    kinds = Setting("kinds", list[str], ["a"], allowed=["a"], doc="Which, of some.")
    strict = Setting("strict", bool, False, doc="Whether.")
    password = Setting("password", Secret, None, doc="Who.")


def problems(**settings: str) -> dict[str, str]:
    with pytest.raises(BadSettings) as raised:
        Full("c", {"topic": "t", **{name.replace("_", "."): value for name, value in settings.items()}})
    return raised.value.problems


def test_settings_are_parsed_or_take_their_defaults() -> None:
    plain = Full("c", {"topic": "t"})
    assert (plain.mode, plain.rows, plain.wait, plain.fields, plain.strict) == ("bulk", 100, 1.5, [], False)
    assert plain.password is None
    given = {
        "topic": " t ",
        "mode": "INCREMENTING",
        "batch.rows": "7",
        "wait": "2",
        "fields": "a, b,",
        "strict": "True",
    }
    full = Full("c", {**given, "password": "hush"})
    assert (full.topic, full.mode, full.rows, full.wait) == ("t", "incrementing", 7, 2.0)
    assert (full.fields, full.strict) == (["a", "b"], True)
    assert full.password == Secret("hush")


def test_a_secret_does_not_show() -> None:
    assert "hush" not in f"{Secret('hush')} {Secret('hush')!r}"


@pytest.mark.parametrize(
    ("name", "value", "why"),
    [
        ("mode", "all", "Invalid value 'all': String must be one of: bulk, incrementing"),
        ("batch_rows", "0", "Invalid value 0: Value must be at least 1"),
        ("batch_rows", "1001", "Invalid value 1001: Value must be no more than 1000"),
        ("batch_rows", "many", "Invalid value 'many': Not a number of type LONG"),
        ("wait", "nan", "Invalid value 'nan': Not a number of type DOUBLE"),
        ("strict", "yes", "Invalid value 'yes': Expected value to be either true or false"),
        ("kinds", "a,b", "Invalid value 'b': String must be one of: a"),
        ("batch_row", "1", "Full has no such setting; did you mean batch.rows?"),
        ("xyz", "1", "Full has no such setting"),
    ],
)
def test_an_invalid_setting_is_rejected_by_name(name: str, value: str, why: str) -> None:
    assert problems(**{name: value}) == {name.replace("_", "."): why}


def test_all_invalid_settings_are_reported_at_once() -> None:
    with pytest.raises(BadSettings) as raised:
        Full("c", {"mode": "x", "nothing": ""})
    assert set(raised.value.problems) == {"topic", "mode", "nothing"}


def test_settings_are_inherited_and_in_order() -> None:
    assert list(declared(Full))[:3] == ["topic", "mode", "batch.rows"]


def test_a_setting_is_not_assigned_to() -> None:
    with pytest.raises(AttributeError):
        Full("c", {"topic": "t"}).topic = "other"


def test_an_unsupported_setting_type_is_rejected() -> None:
    with pytest.raises(TypeError):
        Setting("a", dict, doc="")
