"""A step warns once of each field that it names and no record has."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from moldau.connect.encoded_records import JsonValues
from moldau.connect.records import SameKeyRecords
from moldau.connect.transforms import Record
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.log_transforms import chain_of, chain_of_steps, one_by_one, settings_of

VALUE = {"timestamp": 1, "severity": "info", "message": "m", "tax_id": "7", "user.name": "ann", "k": {"pod": "p"}}
NAMING = [
    ("DropFields", {"fields": "NAME"}),
    ("Redact", {"fields": "NAME"}),
    ("RenameFields", {"renames": "NAME:id"}),
    ("Drop", {"condition": "NAME == 5"}),
    ("Route", {"topic": "t-{NAME}"}),
    ("Deduplicate", {"by": "NAME"}),
    ("AddFields", {"expressions.id": "NAME"}),
    ("Parse", {"parser": "json", "field": "NAME"}),
    ("MaskField$Value", {"fields": "NAME"}),
    ("ReplaceField$Value", {"exclude": "NAME"}),
    ("ReplaceField$Value", {"include": "NAME"}),
    ("Cast$Value", {"spec": "NAME:string"}),
    ("ExtractField$Value", {"field": "NAME"}),
    ("ValueToKey", {"fields": "NAME"}),
    ("HeaderFrom$Value", {"fields": "NAME", "headers": "h", "operation": "move"}),
]


@pytest.mark.parametrize(("kind", "own"), NAMING)
def test_only_a_misspelled_field_causes_a_warning(
    kind: str, own: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("tax_id", "taxid"):
        settings = {setting: text.replace("NAME", name) for setting, text in own.items()}
        one_by_one(chain_of(kind, settings | {"missing.fields.records": "3"}), [VALUE] * 7)
    assert caplog.messages == [
        "transform t names the field taxid, but none of its first 3 records had that field; did you mean tax_id?"
    ]


@pytest.mark.parametrize(
    ("kind", "name", "warning"),
    [
        ("DropFields", "user", None),
        ("DropFields", "k.p*", None),
        ("DropFields", "msg", "parsers turn it into message"),
        ("MaskField$Value", "user", None),
        ("MaskField$Value", "k.pod", "k.pod"),  # it does not look into structs
    ],
)
def test_a_field_occurs_where_the_step_would_find_it(
    kind: str, name: str, warning: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    chain = chain_of(kind, {"fields": name})
    one_by_one(chain, [{"other": 1}, VALUE])
    chain.warn_of_missing_fields(is_last_call=True)
    assert warning in caplog.text if warning else not caplog.text


@pytest.mark.parametrize("values", [[VALUE] * 2, JsonValues([msgspec.json.encode(VALUE)] * 2)])
def test_the_shortcuts_see_what_earlier_steps_did(values: list[object], caplog: pytest.LogCaptureFixture) -> None:
    chain = chain_of_steps(
        ("ReplaceField$Value", {"renames": "tax_id:id"}), ("MaskField$Value", {"fields": "id,tax_id"})
    )
    chain.apply_same_key(SameKeyRecords("t", None, values))
    chain.warn_of_missing_fields(is_last_call=True)
    assert [text.partition(",")[0] for text in caplog.messages] == ["transform t1 names the field tax_id"]


def test_a_quiet_input_is_warned_of_some_seconds_after_its_first_record(caplog: pytest.LogCaptureFixture) -> None:
    chain = chain_of("DropFields", {"fields": "taxid"})
    chain.warn_of_missing_fields(is_last_call=False, now_s=lambda: 0)
    chain.apply([Record("t", VALUE)])
    chain.warn_of_missing_fields(is_last_call=False, now_s=lambda: 100)
    assert not caplog.messages
    chain.warn_of_missing_fields(is_last_call=False, now_s=lambda: 110)
    assert len(caplog.messages) == 1


def test_tasks_warn_when_they_end_and_of_dead_letters(
    rig: ConnectRig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "a.log").write_text('{"tax_id": 1}\n')
    source = {"name": "a", "connector.class": "FileStreamSource", "file": str(tmp_path / "a.log"), "topic": "lines"}
    rig.once(source | {"parser": "json"} | settings_of("DropFields", {"fields": "taxid"}))
    assert "names the field taxid" in caplog.text
    dead_letters = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
    rig.once(rig.sink() | dead_letters | settings_of("DropFields", {"fields": "tax"}))
    assert "names the field tax," in caplog.text
    assert "dead letters in dead keep the data" in caplog.text
