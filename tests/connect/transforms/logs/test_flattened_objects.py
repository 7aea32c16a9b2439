"""The name of an object stands for the fields that a parser has flattened it to."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from moldau.connect.converters.inference import infer_schema
from moldau.connect.encoded_records import JsonValues
from moldau.connect.transforms import Record
from moldau.connect.transforms.data import parsed
from tests.support.apps.log_transforms import as_batch, chain_of, chain_of_steps, one_by_one

OTHERS = {"severity": "info", "message": "paid", "users": 2}
PARTS = {"user.id": 7000, "user.card.id": 9000}
LOG = OTHERS | PARTS
USER = {"id": 7000, "card.id": 9000}
RENAMED = OTHERS | {"actor.id": 7000, "actor.card.id": 9000}


@pytest.mark.parametrize(
    ("kind", "settings", "expected"),
    [
        ("RenameFields", {"renames": "user:a,a:actor"}, RENAMED),
        ("RenameFields", {"renames": "user:user.id"}, LOG),
        ("ReplaceField$Value", {"renames": "user:actor"}, RENAMED),
        ("ReplaceField$Value", {"renames": "user:user.id"}, LOG),
        ("ReplaceField$Value", {"include": "user"}, PARTS),
        ("ReplaceField$Value", {"include": "user", "renames": "user.id:n,user:u"}, {"n": 7000, "u.card.id": 9000}),
        ("ReplaceField$Value", {"include": "user", "exclude": "user.card"}, {"user.id": 7000}),
        ("ExtractField$Value", {"field": "user"}, USER),
        ("ExtractField$Value", {"field": "user.card", "field.syntax.version": "V2"}, {"id": 9000}),
        ("Cast$Value", {"spec": "user.id:int64,user:string"}, LOG | {"user.card.id": "9000"}),
        (
            "TimestampConverter$Value",
            {"field": "user", "target.type": "string", "format": "ss"},
            OTHERS | {"user.id": "07", "user.card.id": "09"},
        ),
        ("AddFields", {"fields.user": "nobody", "overwrite": "false"}, LOG),
        ("Keep", {"condition": "'user' in value and 'card' in user and 'use' not in value"}, LOG),
    ],
)
def test_each_path_of_a_transform_finds_the_object(
    kind: str, settings: dict[str, str], expected: dict[str, Any]
) -> None:
    chain = chain_of(kind, settings)
    assert one_by_one(chain, [LOG]) == as_batch(chain, [LOG]) == [expected]
    assert list(map(parsed, as_batch(chain, JsonValues([msgspec.json.encode(LOG)])))) == [expected]
    [record] = chain.apply([Record("logs", LOG, value_schema=infer_schema(LOG))]).records
    assert (record.value, record.value_schema.fields) == (expected, infer_schema(expected).fields)


@pytest.mark.parametrize("has_schema", [False, True])
def test_an_object_becomes_a_key_or_a_header(has_schema: bool) -> None:
    chain = chain_of_steps(
        ("RenameFields", {"renames": "message:text"}),
        ("ValueToKey", {"fields": "user"}),
        ("HeaderFrom$Value", {"fields": "user", "headers": "who", "operation": "move"}),
    )
    [record] = chain.apply([Record("logs", LOG, value_schema=infer_schema(LOG) if has_schema else None)]).records
    assert (record.key, json.loads(record.header("who"))) == ({"user": USER}, USER)
    assert list(record.value_schema.fields if has_schema else record.value) == ["severity", "users", "text"]


def test_other_records_get_the_result_of_java() -> None:
    assert one_by_one(chain_of("ReplaceField$Value", {"include": "user"}), [PARTS]) == [{}]


def test_an_object_is_found_in_the_target_of_parse() -> None:
    chain = chain_of_steps(("Parse", {"parser": "json", "target.field": "p"}), ("RenameFields", {"renames": "p.a:b"}))
    assert one_by_one(chain, ['{"a":{"id":7}}'])[0]["b.id"] == 7


def test_a_batch_may_have_one_name_for_a_field_and_for_an_object() -> None:
    chain = chain_of("ReplaceField$Value", {"include": "user,message"})
    values = [LOG, LOG | {"user": "ann", "message": "card 9000"}]
    assert as_batch(chain, values) == one_by_one(chain, values)


@pytest.mark.parametrize("rename", ["RenameFields", "ReplaceField$Value"])
@pytest.mark.parametrize("line", ['{"user":{"mail":"a-b\'s secret"}}', "user.mail='a-b\\'s secret' n=1"])
def test_a_dropped_part_of_a_renamed_object_leaves_no_copy(rename: str, line: str) -> None:
    steps = ("Parse", {"parser": "auto"}), (rename, {"renames": "user:actor"}), ("DropFields", {"fields": "actor.mail"})
    assert "secret" not in str(one_by_one(chain_of_steps(*steps), [line]))


@pytest.mark.parametrize("rename", ["RenameFields", "ReplaceField$Value"])
@pytest.mark.parametrize("dropped", ["user", "user.mail", "user.*"])
def test_a_rename_does_not_hide_an_object_from_a_later_step(rename: str, dropped: str) -> None:
    chain = chain_of_steps((rename, {"renames": "user:name"}), ("DropFields", {"fields": dropped}))
    values = [OTHERS | {"user": "ann"}, OTHERS | {"user.mail": "secret"}]
    assert one_by_one(chain, values) == as_batch(chain, values) == [OTHERS | {"name": "ann"}, OTHERS]


@pytest.mark.parametrize(
    ("kind", "settings"),
    [("Cast$Value", {"spec": "user:int64"}), ("TimestampConverter$Value", {"field": "user", "target.type": "unix"})],
)
def test_a_part_that_cannot_be_converted_stays(kind: str, settings: dict[str, str]) -> None:
    values = [LOG | {"user.name": "ann"}]
    assert one_by_one(chain_of(kind, settings), values) == values
