"""What a topic inherits from the masks of its sources."""

import tomllib

import pytest

from moldau.client.origins.store import captured_derivations
from moldau.console.records.display import DisplayDecoder, as_object
from moldau.core.base.errors import ConfigError
from moldau.core.protocol.batch import Record
from moldau.core.protocol.derivations import HEADER, KEY, VALUE, Derivation, computed_from, copy_of
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import HIDDEN, MaskingRules, _rule, apply_rules
from moldau.sql.service.record_masks import record_mask
from moldau.sql.topics.decoding import DecodedRecord, value_mask

EMAIL = 'topics = ["t"]\nvalue = ["email"]'


def mask_of(topic, derivations, *tables):
    rules = MaskingRules([_rule("a rule", tomllib.loads(table)) for table in tables])
    return inherited_masks(list(derivations), [topic], rules.of, rules.released)[topic]


def shown(value, topic, derivations, *tables):
    return apply_rules(mask_of(topic, derivations, *tables).value, {}, value)


def columns(topic, source, **origins):
    return [Derivation(topic, column, source, origin) for column, origin in origins.items()]


def test_a_mask_follows_renames_at_any_depth_and_through_cycles():
    chain = [
        *columns("a", "t", contact="email", town="city"),
        *columns("b", "a", address="contact", email="town"),
        *columns("a", "b", again="address"),
    ]
    assert shown({"address": "x", "email": "Brno"}, "b", chain, EMAIL) == {"address": HIDDEN, "email": "Brno"}
    assert shown({"again": "x", "town": "Brno"}, "a", chain, EMAIL) == {"again": HIDDEN, "town": "Brno"}


def test_a_field_of_another_source_with_the_same_name_stays_visible():
    joined = [*columns("v", "t", buyer="email"), *columns("v", "shops", seller="email")]
    assert shown({"buyer": "x", "seller": "y"}, "v", joined, EMAIL) == {"buyer": HIDDEN, "seller": "y"}


@pytest.mark.parametrize(
    ("rule", "origin", "is_hidden"),
    [
        ('["after.email"]', "email", True),
        ('["address.street"]', "address.*", True),
        ('["address.street"]', "street", False),
        ('["**.iban"]', "bank.*", True),
        ('["**.iban"]', "city", False),
        ("true", "city", True),
    ],
)
def test_a_column_is_hidden_if_a_rule_reaches_any_of_its_origin(rule, origin, is_hidden):
    assert bool(mask_of("v", columns("v", "t", a=origin), f'topics = ["t"]\nvalue = {rule}').value) == is_hidden


def test_a_copy_gets_the_rules_themselves_also_without_their_envelopes():
    rule = 'topics = ["t"]\nvalue = ["after.address.street"]\nheaders = ["Token"]\ntext = "no"'
    row = {"address": {"street": "x", "city": "Brno"}}
    assert shown(row, "c", copy_of("t", "c"), rule) == {"address": {"street": "no", "city": "Brno"}}
    mask = mask_of("c", copy_of("t", "c"), rule)
    assert (mask.header_text("token"), mask.header_text("trace")) == ("no", None)


def test_a_topic_that_may_have_anything_anywhere_is_hidden_whole():
    masked = record_mask(mask_of("state", computed_from("t", "state"), EMAIL))
    assert masked(DecodedRecord("x", {"x": 1}, [("h", b"x")]))[:3] == (HIDDEN, HIDDEN, [("h", HIDDEN.encode())])
    assert not mask_of("state", computed_from("other", "state"), EMAIL)


def test_a_captured_topic_hides_the_key_and_all_names_of_a_masked_column():
    own = list(captured_derivations("t", ["contact"], [("mail", "email"), ("email", "contact")]))
    row = {"mail": "x", "contact": "y", "city": "Brno"}
    assert shown(row, "t", own, EMAIL) == {"mail": HIDDEN, "contact": HIDDEN, "city": "Brno"}
    in_envelope = 'topics = ["t"]\nvalue = ["after.email"]'
    assert shown({"after": {"mail": "x"}}, "t", own, in_envelope) == {"after": {"mail": HIDDEN}}
    assert mask_of("t", own, EMAIL).key
    assert mask_of("t", own, EMAIL).header_text("__debezium.oldkey") == HIDDEN
    assert not mask_of("t", captured_derivations("t", ["id"], []), EMAIL).key
    assert mask_of("c", [*own, *copy_of("t", "c")], EMAIL).header_text("moldau.values") == HIDDEN


@pytest.mark.parametrize(
    ("key", "expected"), [(b'{"id":1,"email":"x"}', {"id": 1, "email": HIDDEN}), (b"customer-1", "customer-1")]
)
def test_a_key_with_fields_is_masked_like_the_value_in_pages_and_queries(key, expected):
    mask = mask_of("v", [Derivation("v", KEY, "t", KEY)], EMAIL)
    record = Record(offset=0, timestamp=0, key=key, value=b"{}", headers=[])
    assert as_object(DisplayDecoder("v", mask).shown(0, record))["key"] == expected
    decoded = {"id": 1, "email": "x"} if key.startswith(b"{") else key.decode()
    assert record_mask(mask)(DecodedRecord(decoded, None, [])).key == expected
    assert value_mask(record_mask(mask)) is None  # so its values are still read by column


def test_a_column_from_a_header_inherits_only_the_rule_for_that_header():
    rule = 'topics = ["t"]\nheaders = ["token"]'
    derivations = columns("v", "t", a=f"{HEADER}Token", b=f"{HEADER}trace")
    assert shown({"a": "x", "b": "y"}, "v", derivations, rule) == {"a": HIDDEN, "b": "y"}


def test_a_released_column_is_shown_here_and_in_later_topics():
    chain = [*columns("v", "t", domain="email", contact="email"), *columns("w", "v", top="domain", who="contact")]
    release = 'topics = ["v"]\nrelease = ["domain"]'
    assert shown({"domain": "a", "contact": "x"}, "v", chain, EMAIL, release) == {"domain": "a", "contact": HIDDEN}
    assert shown({"top": "a", "who": "x"}, "w", chain, EMAIL, release) == {"top": "a", "who": HIDDEN}


def test_a_release_does_not_lift_a_rule_that_names_the_topic():
    assert shown({"email": "x"}, "t", [], EMAIL, 'topics = ["t"]\nrelease = ["email"]') == {"email": HIDDEN}


def test_of_a_functions_dict_only_the_released_fields_and_key_are_shown():
    derivations = [Derivation("v", VALUE, "t", "email"), Derivation("v", KEY, "t", "email")]
    row = {"n": 2, "x@example.org": 1}
    assert shown(row, "v", derivations, EMAIL) == HIDDEN
    mask = mask_of("v", derivations, EMAIL, 'topics = ["v"]\nrelease = ["n", "_key"]')
    record = Record(offset=0, timestamp=0, key=b"k", value=b'{"n":2,"x@example.org":1}', headers=[])
    exported = as_object(DisplayDecoder("v", mask).shown(0, record))
    assert (exported["key"], exported["value"], apply_rules(mask.value, {}, row)) == ("k", {"n": 2}, {"n": 2})


def test_a_release_must_list_columns():
    with pytest.raises(ConfigError, match="release must be a list"):
        _rule("a rule", {"topics": ["v"], "release": True})
