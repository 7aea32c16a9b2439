"""Names of subjects with and without a context."""

from __future__ import annotations

import pytest

from moldau.core.protocol.stored import subjects
from moldau.core.protocol.stored.subjects import QualifiedSubject


@pytest.mark.parametrize(
    ("text", "context", "name"),
    [
        ("orders-value", ".", "orders-value"),
        (":.lab:orders-value", ".lab", "orders-value"),
        (":.:orders", ".", "orders"),
        (":.lab:", ".lab", ""),
        (":.lab", ".", ":.lab"),
        ("a:b", ".", "a:b"),
    ],
)
def test_a_subject_is_split_into_context_and_name(text: str, context: str, name: str) -> None:
    assert subjects.parse(text) == QualifiedSubject(context, name)


def test_the_default_context_is_left_out() -> None:
    assert str(subjects.parse(":.:orders")) == "orders"
    assert str(subjects.parse(":.lab:orders")) == ":.lab:orders"


@pytest.mark.parametrize(
    ("subject", "topic"),
    [("orders-value", "orders"), ("orders-key", "orders"), (":.lab:a-value", "a"), ("com.Order", "com.Order")],
)
def test_a_subject_maps_to_the_topic_whose_acls_apply(subject: str, topic: str) -> None:
    assert subjects.parse(subject).topic == topic
    assert subjects.parse("-value").topic == "-value"


def test_references_stay_in_their_context() -> None:
    assert subjects.qualify("inner", ":.lab:outer") == ":.lab:inner"
    assert subjects.qualify(":.:inner", ":.lab:outer") == "inner"
    assert subjects.qualify(":.x:inner", "outer") == ":.x:inner"


def test_invalid_subject_names_are_rejected() -> None:
    assert subjects.is_valid("a b/ü")
    for name in ("", "a\nb", "a\0", ":.lab:", "__GLOBAL", "x" * 20_000):
        assert not subjects.is_valid(name)


def test_a_prefix_matches_within_its_context_or_all_of_them() -> None:
    names = ["orders-value", "other", ":.lab:orders-key"]
    assert [each for each in names if subjects.matches(each, "")] == names[:2]
    assert [each for each in names if subjects.matches(each, ":*:")] == names
    assert [each for each in names if subjects.matches(each, "orders")] == ["orders-value"]
    assert [each for each in names if subjects.matches(each, ":*:orders")] == ["orders-value", ":.lab:orders-key"]
    assert [each for each in names if subjects.matches(each, ":.lab:")] == [":.lab:orders-key"]
