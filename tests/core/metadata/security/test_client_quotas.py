"""Quotas of clients: what may be set, what a filter means. The words are Kafka's, asked of a real one."""

from __future__ import annotations

import math

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.image.metadata_image import MetadataImage, QuotaEntity
from moldau.core.metadata.security.client_quotas import (
    CONNECTION,
    DEFAULT,
    EXACT,
    FETCH,
    MUTATION,
    PRODUCE,
    REQUEST,
    SPECIFIED,
    QuotaAlteration,
    QuotaFilter,
    decide_quotas,
    dump,
    quota_filter,
)
from tests.support.metadata.images import EMPTY, replayed

ALICE: list[tuple[str, str | None]] = [("user", "alice")]


def altered(image: MetadataImage, *alterations: QuotaAlteration) -> MetadataImage:
    decision = decide_quotas(image, alterations)
    assert decision.answer == [None] * len(alterations)
    return replayed(image, decision.records)


def problem(entity: list[tuple[str, str | None]], **changes: float | None) -> str | None:
    decision = decide_quotas(EMPTY, [QuotaAlteration(entity, changes)])
    (outcome,) = decision.answer
    if outcome is None:
        return None
    assert outcome.code == ErrorCode.INVALID_REQUEST
    assert decision.records == []
    return outcome.message


def test_quotas_are_set_changed_and_removed() -> None:
    image = altered(EMPTY, QuotaAlteration(ALICE, {PRODUCE: 1024.0, REQUEST: 2.5}))
    assert image.quotas == {frozenset(ALICE): {PRODUCE: 1024.0, REQUEST: 2.5}}
    image = altered(image, QuotaAlteration(ALICE, {PRODUCE: 2048.0, REQUEST: None}))
    assert image.quotas == {frozenset(ALICE): {PRODUCE: 2048.0}}
    assert altered(image, QuotaAlteration(ALICE, {PRODUCE: None})).quotas == {}


def test_an_unchanged_quota_writes_no_record() -> None:
    image = altered(EMPTY, QuotaAlteration(ALICE, {PRODUCE: 1024.0}))
    assert decide_quotas(image, [QuotaAlteration(ALICE, {PRODUCE: 1024.0, "nope": None})]).records == []


def test_an_invalid_alteration_does_not_affect_the_others() -> None:
    decision = decide_quotas(
        EMPTY, [QuotaAlteration(ALICE, {PRODUCE: 1.0, "nope": 1.0}), QuotaAlteration([("user", None)], {FETCH: 1.0})]
    )
    assert [outcome is None for outcome in decision.answer] == [False, True]
    assert replayed(EMPTY, decision.records).quotas == {frozenset({("user", None)}): {FETCH: 1.0}}


def test_invalid_quota_entities_are_rejected() -> None:
    assert problem([], **{PRODUCE: 1.0}) == "Invalid empty client quota entity"
    assert problem([("usr", "a")], **{PRODUCE: 1.0}) == "Unhandled client quota entity type: usr"
    assert problem([("user", "")], **{PRODUCE: 1.0}) == "Empty user not supported"
    both = "Invalid quota entity combination, IP entity shouldnot be combined with User or ClientId"
    assert problem([("user", "a"), ("ip", "10.0.0.1")], **{PRODUCE: 1.0}) == both
    strange = "no host here is not a valid IP or resolvable host."
    assert problem([("ip", "no host here")], **{CONNECTION: 1.0}) == strange
    for host in ("::1", "10.0.0.1", "localhost", None):
        assert problem([("ip", host)], **{CONNECTION: 1.0}) is None


def test_invalid_quota_keys_and_values_are_rejected() -> None:
    assert problem(ALICE, nope=1.0) == "Invalid configuration key nope"
    assert problem([("ip", "::1")], **{PRODUCE: 1.0}) == "Invalid configuration key producer_byte_rate"
    assert problem(ALICE, **{PRODUCE: 0.0}) == "Quota producer_byte_rate must be greater than 0"
    assert problem(ALICE, **{PRODUCE: 1.5}) == "producer_byte_rate cannot be a fractional value."
    assert problem(ALICE, **{PRODUCE: 1e19}) == "Proposed value for producer_byte_rate is too large for a LONG."
    large = "Proposed value for connection_creation_rate is too large for an INT."
    assert problem([("ip", "::1")], **{CONNECTION: 1e10}) == large
    assert problem(ALICE, **{REQUEST: 0.5, MUTATION: 0.25}) is None
    assert problem(ALICE, **{PRODUCE: math.nan}) is None


def test_a_dump_restores_the_quotas() -> None:
    image = altered(
        EMPTY,
        QuotaAlteration(ALICE, {PRODUCE: 1024.0, FETCH: 7.0}),
        QuotaAlteration([("client-id", None), ("user", "alice")], {REQUEST: 2.5}),
        QuotaAlteration([("ip", None)], {CONNECTION: 10.0}),
    )
    assert replayed(EMPTY, list(dump(image))).quotas == image.quotas


ENTITIES: list[QuotaEntity] = [
    frozenset({("user", "alice")}),
    frozenset({("user", None)}),
    frozenset({("user", "alice"), ("client-id", None)}),
    frozenset({("client-id", "app")}),
    frozenset({("ip", "::1")}),
]


def meant(*components: tuple[str, int, str | None], strict: bool = False) -> list[int]:
    found = quota_filter(components, strict=strict)
    assert isinstance(found, QuotaFilter)
    return [at for at, entity in enumerate(ENTITIES) if found.matches(entity)]


def test_a_filter_selects_entities_by_match_type_and_strictness() -> None:
    assert meant() == [0, 1, 2, 3, 4]
    assert meant(strict=True) == []
    assert meant(("user", EXACT, "alice")) == [0, 2]
    assert meant(("user", EXACT, "alice"), strict=True) == [0]
    assert meant(("user", DEFAULT, None)) == [1]
    assert meant(("user", SPECIFIED, None)) == [0, 1, 2]
    assert meant(("user", SPECIFIED, None), ("client-id", SPECIFIED, None)) == [2]
    assert meant(("ip", SPECIFIED, None)) == [4]


@pytest.mark.parametrize(
    ("components", "code", "words"),
    [
        ([("", EXACT, "a")], 42, "Invalid empty entity type."),
        ([("user", EXACT, None)], 42, "Request specified MATCH_TYPE_EXACT, but set match string to null."),
        ([("user", DEFAULT, "x")], 42, "Request specified MATCH_TYPE_DEFAULT, but also specified a match string."),
        ([("user", SPECIFIED, "x")], 42, "Request specified MATCH_TYPE_SPECIFIED, but also specified a match string."),
        ([("user", 7, "x")], 42, "Unknown match type 7"),
        ([("foo", EXACT, "x")], 35, "Unsupported entity type foo"),
        (
            [("user", EXACT, "a"), ("user", EXACT, "b")],
            42,
            "Entity type user cannot appear more than once in the filter.",
        ),
        (
            [("ip", EXACT, "a"), ("user", EXACT, "b")],
            42,
            "Invalid entity filter component combination. "
            "IP filter component should not be used with user or clientId filter component.",
        ),
    ],
)
def test_an_invalid_filter_gets_its_error_code_and_message(
    components: list[tuple[str, int, str | None]], code: int, words: str
) -> None:
    refused = quota_filter(components, strict=False)
    assert isinstance(refused, Refusal)
    assert (refused.code, refused.message) == (code, words)
