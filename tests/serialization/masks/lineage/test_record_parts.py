"""The parts that a mask hides, and whether another mask hides them too."""

from __future__ import annotations

import pytest

from moldau.serialization.masks.lineage.record_parts import PartKind, RecordPart, hidden_parts
from moldau.serialization.masks.rules import ANY_HEADER, FieldMask, TopicMask

WHOLE = [FieldMask(whole=True)]


def fields(*paths):
    return [FieldMask(fields=tuple(tuple(path.split(".")) for path in paths))]


@pytest.mark.parametrize(
    ("rules", "is_hidden"),
    [
        (fields("address.street"), True),
        (fields("address"), True),
        (fields("**.street"), True),
        (WHOLE, True),
        (fields("street"), False),
        (fields("address.street.number"), False),
        ([FieldMask(whole=True, shown=frozenset({"address"}))], False),
        ([], False),
    ],
)
def test_a_column_is_hidden_only_if_all_of_it_is(rules, is_hidden):
    assert RecordPart(PartKind.COLUMN, ("address", "street")).is_hidden_by(TopicMask(value=rules)) == is_hidden


def test_a_rule_for_some_fields_does_not_hide_a_whole_value():
    assert not RecordPart(PartKind.VALUE).is_hidden_by(TopicMask(WHOLE, fields("email")))


def test_a_rule_for_the_key_column_hides_a_key_whose_fields_are_known():
    wanted = TopicMask(WHOLE, fields("email"))
    actual = TopicMask(fields("email"), fields("email"))
    assert all(part.is_hidden_by(actual) for part in hidden_parts(wanted, key=["email", "id"]))
    assert [str(part) for part in hidden_parts(wanted) if not part.is_hidden_by(actual)] == ["key"]


def test_a_whole_value_and_all_headers_stand_for_their_parts():
    mask = TopicMask(value=[*WHOLE, *fields("email")], headers={"to": "", ANY_HEADER: ""})
    assert list(map(str, hidden_parts(mask))) == ["whole value", "all headers"]


@pytest.mark.parametrize(("rule", "asked"), [("cards.*.number", "cards.number"), ("cards.number", "cards.*.number")])
def test_a_path_may_omit_or_name_the_items_of_a_list(rule, asked):
    mask = TopicMask(value=[FieldMask(fields=(tuple(rule.split(".")),))])
    assert RecordPart(PartKind.COLUMN, tuple(asked.split("."))).is_hidden_by(mask)
    assert not RecordPart(PartKind.COLUMN, ("cards", "brand")).is_hidden_by(mask)
