"""Altering settings: the operations, the refusals in Kafka's words, the records."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import Option
from moldau.core.log.broker_config import topic_default_options
from moldau.core.metadata.configs import config_alteration, config_records
from moldau.core.metadata.configs.config_alteration import (
    AlterConfigOp,
    AlterConfigResult,
    ConfigAlteration,
    ConfigChange,
    apply_alteration,
    decide_alterations,
    request_problems,
)
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.metadata.images import replayed, with_topics

TOPIC = 2
BROKER = 4
METRICS = 16
GROUP = 32
IMAGE = with_topics(NewTopic("t", 1, configs=[("retention.ms", "5")]), NewTopic("other", 1))
BROKERS = topic_default_options()


def topic(*changes: tuple[str, int, str | None], name: str = "t") -> ConfigAlteration:
    return ConfigAlteration(TOPIC, name, [ConfigChange(*change) for change in changes])


def decided(
    *alterations: ConfigAlteration, image: MetadataImage = IMAGE
) -> tuple[MetadataImage, list[AlterConfigResult]]:
    decision = decide_alterations(image, alterations, BROKERS)
    return replayed(image, decision.records), decision.answer


def settings(*changes: tuple[str, int, str | None], image: MetadataImage = IMAGE) -> dict[str, str]:
    after, outcomes = decided(topic(*changes), image=image)
    assert outcomes == [None]
    return dict(after.config(TOPIC, "t"))


def refusal(alteration: ConfigAlteration) -> Refusal:
    after, (outcome,) = decided(alteration)
    assert outcome is not None
    assert after.configs == IMAGE.configs
    return outcome


def test_set_stores_a_value_and_delete_removes_it() -> None:
    assert settings(("retention.ms", AlterConfigOp.SET, "7"), ("segment.ms", AlterConfigOp.SET, "1")) == {
        "retention.ms": "7",
        "segment.ms": "1",
    }
    assert settings(("retention.ms", AlterConfigOp.DELETE, None), ("never.set", AlterConfigOp.DELETE, "x")) == {}


def test_lists_are_appended_to_and_subtracted_from() -> None:
    assert settings(("cleanup.policy", AlterConfigOp.APPEND, "compact"))["cleanup.policy"] == "delete,compact"
    both, _ = decided(topic(("cleanup.policy", AlterConfigOp.SET, "delete,compact")))
    assert (
        settings(("cleanup.policy", AlterConfigOp.APPEND, "compact,delete"), image=both)["cleanup.policy"]
        == "delete,compact"
    )
    assert settings(("cleanup.policy", AlterConfigOp.SUBTRACT, "delete"), image=both)["cleanup.policy"] == "compact"
    assert settings(("cleanup.policy", AlterConfigOp.SUBTRACT, "compact,delete"), image=both)["cleanup.policy"] == ""


def test_an_unchanged_config_writes_no_record_except_for_brokers() -> None:
    assert decide_alterations(IMAGE, [topic(("retention.ms", AlterConfigOp.SET, "5"))], BROKERS).records == []
    again = ConfigAlteration(BROKER, "1", [ConfigChange("log.segment.bytes", AlterConfigOp.DELETE, None)])
    (record,) = decide_alterations(IMAGE, [again], BROKERS).records
    assert (record.resource_type, record.name, record.value) == (BROKER, "log.segment.bytes", None)


def test_a_whole_alteration_replaces_all_settings() -> None:
    whole = topic(("segment.ms", AlterConfigOp.SET, "9"))._replace(whole=True)
    after, outcomes = decided(whole)
    assert outcomes == [None]
    assert after.config(TOPIC, "t") == {"segment.ms": "9"}
    assert decided(whole._replace(changes=[]))[0].config(TOPIC, "t") == {}


def test_a_rejected_resource_stays_unchanged_and_the_others_are_altered() -> None:
    after, outcomes = decided(
        topic(("retention.ms", AlterConfigOp.SET, "1"), ("foo", AlterConfigOp.SET, "1")),
        topic(("retention.ms", AlterConfigOp.SET, "2"), name="other"),
        ConfigAlteration(GROUP, "g", [ConfigChange("consumer.session.timeout.ms", AlterConfigOp.SET, "50000")]),
        ConfigAlteration(METRICS, "m", [ConfigChange("metrics", AlterConfigOp.SET, "a.,b.")]),
    )
    assert outcomes == [Refusal(ErrorCode.INVALID_CONFIG, "Unknown topic config name: foo"), None, None, None]
    assert after.config(TOPIC, "t") == {"retention.ms": "5"}
    assert after.config(TOPIC, "other") == {"retention.ms": "2"}
    assert after.config(GROUP, "g") == {"consumer.session.timeout.ms": "50000"}
    assert after.config(METRICS, "m") == {"metrics": "a.,b."}


@pytest.mark.parametrize(
    ("alteration", "code", "text"),
    [
        (
            topic(("retention.ms", AlterConfigOp.SET, "x")),
            40,
            "Invalid value x for configuration retention.ms: Not a number of ",
        ),
        (topic(("foo", AlterConfigOp.APPEND, "1")), 40, "Can't APPEND to key foo because its type is not LIST."),
        (
            topic(("retention.ms", AlterConfigOp.SUBTRACT, "1")),
            40,
            "Can't SUBTRACT to key retention.ms because its type is not ",
        ),
        (topic(("retention.ms", 9, "1")), 42, "Unknown operations type 9"),
        (topic(("retention.ms", AlterConfigOp.SET, "1"), name="nope"), 3, "The topic 'nope' does not exist."),
        (topic(("foo", AlterConfigOp.SET, "1"), name="nope"), 40, "Unknown topic config name: foo"),
        (topic(("retention.ms", AlterConfigOp.SET, "1"), name=""), 42, "Default topic resources are not allowed."),
        (topic(("retention.ms", AlterConfigOp.SET, "1"), name="a b"), 17, "Topic name is invalid: 'a b' contains"),
        (topic(("remote.storage.enable", AlterConfigOp.SET, "true")), 40, "Tiered Storage functionality is disabled"),
        (
            ConfigAlteration(METRICS, "m", [ConfigChange("metrics", AlterConfigOp.APPEND, "c")]),
            40,
            "Can't APPEND to key metrics because",
        ),
    ],
)
def test_an_invalid_alteration_gets_its_error_code_and_message(
    alteration: ConfigAlteration, code: int, text: str
) -> None:
    found = refusal(alteration)
    assert found.code == code
    assert (found.message or "").startswith(text)


def test_duplicate_resources_and_keys_are_rejected() -> None:
    one = topic(("a", AlterConfigOp.SET, "1"))
    two = topic(("a", AlterConfigOp.SET, None), ("b", AlterConfigOp.APPEND, None), ("c", AlterConfigOp.DELETE, None))
    twice = "Each resource must appear at most once."
    assert [problem and problem.message for problem in request_problems([one, two, topic(name="u")])] == [
        twice,
        twice,
        None,
    ]
    (problem,) = request_problems([two])
    assert problem == Refusal(ErrorCode.INVALID_REQUEST, "Null value not supported for : a, b")
    (problem,) = request_problems([topic(("a", AlterConfigOp.SET, "1"), ("a", AlterConfigOp.DELETE, None))])
    assert problem == Refusal(ErrorCode.INVALID_REQUEST, "Error due to duplicate config keys")


def test_strings_that_are_too_long_for_kafka_are_rejected() -> None:
    long = "x" * 32_768
    for asked in (
        topic(("a", AlterConfigOp.SET, long)),
        topic((long, AlterConfigOp.SET, "1")),
        ConfigAlteration(GROUP, long, []),
    ):
        (problem,) = request_problems([asked])
        assert problem is not None
        assert problem.message == "A config name or value may have 32767 bytes at most."
    assert request_problems([topic(("a", AlterConfigOp.SET, "x" * 32_767))]) == [None]
    (problem,) = request_problems([topic(("a", AlterConfigOp.SET, "\u00e9" * 16_384))])
    assert problem is not None
    assert config_records.topic_config_problem({"compression.type": long}) == problem.message


def test_a_batch_has_a_bound_in_bytes_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_alteration, "BATCH_BYTES_MAX", 10)
    after, (outcome,) = decided(topic(("retention.ms", AlterConfigOp.SET, "1")))
    assert outcome is not None
    assert outcome.code == ErrorCode.POLICY_VIOLATION
    assert after.configs == IMAGE.configs


def test_too_many_operations_are_rejected_as_a_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_alteration, "OPERATIONS_MAX", 1)
    after, outcomes = decided(topic(("retention.ms", AlterConfigOp.SET, "1"), ("segment.ms", AlterConfigOp.SET, "1")))
    assert outcomes[0] is not None
    assert outcomes[0].code == ErrorCode.POLICY_VIOLATION
    assert after.configs == IMAGE.configs


LIST = {"l": Option("l", "", tuple, ("a",), "")}
PARTS = st.lists(st.sampled_from("abcde"), min_size=1, max_size=5).map(",".join)


@given(
    st.lists(
        st.tuples(
            st.sampled_from([AlterConfigOp.SET, AlterConfigOp.APPEND, AlterConfigOp.SUBTRACT, AlterConfigOp.DELETE]),
            PARTS,
        ),
        max_size=8,
    )
)
def test_list_operations_match_a_model(steps: list[tuple[AlterConfigOp, str]]) -> None:
    stored: dict[str, str] = {}
    model: list[str] | None = None
    for op, value in steps:
        result = apply_alteration(stored, ConfigAlteration(TOPIC, "t", [ConfigChange("l", op, value)]), LIST)
        assert isinstance(result, dict)
        stored = result
        current = ["a"] if model is None else model
        parts = value.split(",")
        if op == AlterConfigOp.SET:
            model = parts
        elif op == AlterConfigOp.DELETE:
            model = None
        elif op == AlterConfigOp.APPEND:
            model = current + [part for at, part in enumerate(parts) if part not in current + parts[:at]]
        else:
            model = list(current)
            for part in parts:
                if part in model:
                    model.remove(part)
    assert stored == ({} if model is None else {"l": ",".join(model)})


def test_the_condition_of_appends_is_fixed() -> None:
    condition = "moldau.append.condition"
    fixed = Refusal(ErrorCode.INVALID_CONFIG, config_alteration.CONDITION_FIXED)
    assert refusal(topic((condition, AlterConfigOp.SET, "key-version"))) == fixed
    assert settings((condition, AlterConfigOp.SET, "none")) == {"retention.ms": "5", condition: "none"}
    image = with_topics(NewTopic("t", 1, configs=[(condition, "key-version")]))
    for change in (condition, AlterConfigOp.SET, "none"), (condition, AlterConfigOp.DELETE, None):
        assert decided(topic(change), image=image)[1] == [fixed]
    assert decided(ConfigAlteration(TOPIC, "t", [], whole=True), image=image)[1] == [fixed]
    assert settings(("retention.ms", AlterConfigOp.SET, "7"), image=image)["retention.ms"] == "7"


@pytest.mark.parametrize(
    "name", ["one", " 1", "1_0", "1.0", "2147483648", "9" * 5000, "-1"], ids=lambda name: name[:10]
)
def test_a_broker_is_named_by_its_id(name: str) -> None:
    """At a controller's listener nobody else checks that, and Apache Kafka's controllers cannot replay a word."""
    found = refusal(ConfigAlteration(BROKER, name, [ConfigChange("log.cleaner.threads", AlterConfigOp.SET, "2")]))
    why = "Invalid negative broker ID." if name == "-1" else "Unable to parse broker name as a base 10 number."
    assert found == Refusal(ErrorCode.INVALID_REQUEST, why)
