"""A mask on a nested field hides what is computed from that field, and spares its siblings."""

import msgspec
import pytest

from moldau.core.protocol.derivations import Derivation
from moldau.serialization.masks.inheritance import inherited_masks
from moldau.serialization.masks.rules import HIDDEN, MaskingRules, _rule, apply_rules
from moldau.streams import App, col
from moldau.streams.origins.outputs import OutputOrigins

pytestmark = pytest.mark.filterwarnings("ignore::moldau.streams.UnboundedStateWarning")

TABLE = """CREATE TABLE t (
    u STRUCT(email TEXT, country TEXT), cards STRUCT(brand TEXT, number TEXT)[], profile JSON, tags MAP(TEXT, TEXT),
    body TEXT
);"""
PATHS = ["u.email", "cards.*.number", "profile.ids.ssn", "tags.value"]


def masked(derivations, row, paths=PATHS):
    rules = MaskingRules([_rule("a rule", {"topics": ["t"], "value": paths})])
    return apply_rules(inherited_masks(derivations, ["v"], rules.of, rules.released)["v"].value, {}, row)


def of_query(query):
    app = App("shop")
    app.sql(f"{TABLE} CREATE MATERIALIZED VIEW v AS {query}")
    return OutputOrigins(app.plan()).derivations_of("v")


@pytest.mark.parametrize(
    ("expression", "is_hidden"),
    [
        ("u.country", False),
        ("upper(u.EMAIL)", True),
        ("u.country || u.email", True),
        ("u::TEXT", True),
        ("cards[1].brand", False),
        ("cards[1].number", True),
        ("cards[1]::TEXT", True),
        ("profile->>'lang'", False),
        ("profile->'ids'->>'plan'", False),
        ("profile->>'$.ids.plan'", False),
        ("json_extract_string(profile, '$.lang')", False),
        ("json_extract_string(profile, '$.ids.ssn')", True),
        ("upper(profile->>'ids')", True),
        ("profile->>'$.ids.ssn'", True),
        ("profile->>'/ids/ssn'", True),
        ("(profile->>'$..ssn')::TEXT", True),
        ("profile->>u.country", True),
        ("tags['phone']", True),
    ],
)
def test_a_column_is_hidden_only_if_it_may_have_the_masked_member(expression, is_hidden):
    for query in f"SELECT {expression} AS a FROM t", f"SELECT {expression} AS a, count(*) n FROM t GROUP BY 1":
        assert masked(of_query(query), {"a": "x"}) == {"a": HIDDEN if is_hidden else "x"}


def test_a_copied_structure_hides_only_the_masked_member_under_its_new_name():
    derivations = of_query("SELECT u AS who, cards, profile AS p, tags FROM t WHERE u.country = 'cz'")
    row = {
        "who": {"email": "x", "country": "cz"},
        "cards": [{"brand": "a", "number": "x"}] * 2,
        "p": {"lang": "cs", "ids": {"ssn": "x", "plan": 1}},
        "tags": {"phone": "x"},
    }
    assert masked(derivations, row) == {
        "who": {"email": HIDDEN, "country": "cz"},
        "cards": [{"brand": "a", "number": HIDDEN}] * 2,
        "p": {"lang": "cs", "ids": {"ssn": HIDDEN, "plan": 1}},
        "tags": HIDDEN,
    }


@pytest.mark.parametrize(
    ("query", "shown"),
    [
        ("SELECT body AS a FROM t", '{"email":"•••","lang":"cs"}'),
        ("SELECT max(body) AS a FROM t", '{"email":"•••","lang":"cs"}'),
        ("SELECT body->>'doc' AS a, count(*) n FROM t GROUP BY 1", '{"email":"•••","lang":"cs"}'),
        ("SELECT body->>'email' AS a FROM t", HIDDEN),
        ("SELECT upper(body) AS a FROM t", HIDDEN),
        ("SELECT u.country AS a FROM t", '{"email":"•••","lang":"cs"}'),
    ],
)
def test_a_rule_for_any_depth_follows_json_in_text_and_spares_other_text(query, shown):
    derivations = of_query(query)
    assert masked(derivations, {"a": '{"email": "x", "lang": "cs"}'}, ["**.email"]) == {"a": shown}
    assert masked(derivations, {"a": "cz"}, ["**.email"]) == {"a": HIDDEN if shown == HIDDEN else "cz"}


def test_a_rule_for_any_depth_follows_json_in_a_key():
    rules = MaskingRules([_rule("a rule", {"topics": ["t"], "value": ["**.email"]})])
    derivations = of_query("SELECT body, count(*) n FROM t GROUP BY 1")
    mask = inherited_masks(derivations, ["v"], rules.of, rules.released)["v"]
    assert apply_rules(mask.key_rules(has_fields=True), {}, {"email": "x"}) == {"email": HIDDEN}
    assert not mask.key_rules(has_fields=False)


def test_a_function_of_a_text_is_hidden_by_a_rule_for_any_depth():
    app = App("shop")
    app.stream("t", value=Person).map(lambda person: person, value=Person).to("v")
    derivations = OutputOrigins(app.plan()).derivations_of("v")
    assert masked(derivations, {"country": "x"}, ["**.iban"]) == {"country": HIDDEN}


def test_a_selected_or_unnested_structure_keeps_its_other_members():
    assert masked(of_query("SELECT cards[1] AS a FROM t"), {"a": {"brand": "b", "number": "x"}}) == {
        "a": {"brand": "b", "number": HIDDEN}
    }
    derivations = of_query("SELECT c.brand a, c.number b FROM (SELECT unnest(cards) AS c FROM t)")
    assert masked(derivations, {"a": "b", "b": "x"}) == {"a": "b", "b": HIDDEN}


@pytest.mark.parametrize(("key", "shown"), [("phone", HIDDEN), ("tier", "x")])
def test_a_maps_value_is_hidden_by_the_rule_for_its_key(key, shown):
    assert masked(of_query(f"SELECT tags['{key}'] AS a FROM t"), {"a": "x"}, ["tags.phone"]) == {"a": shown}


def test_a_structure_that_is_built_anew_is_hidden_in_every_member():
    derivations = of_query("SELECT {'country': u.email, 'email': u.country} AS who FROM t")
    assert masked(derivations, {"who": {"country": "x"}}) == {"who": {"country": HIDDEN}}


class Person(msgspec.Struct):
    email: str
    country: str


class Renamed(msgspec.Struct, rename={"address": "email"}):
    address: str
    country: str


@pytest.mark.parametrize(
    ("member_type", "read", "is_hidden"),
    [(None, "country", False), (None, "email", True), (Person, "country", False), (Renamed, "address", True)],
)
def test_a_python_program_reads_single_members(member_type, read, is_hidden):
    app = App("shop")
    value = msgspec.defstruct("Row", [("u", member_type)]) if member_type else dict
    app.stream("t", value=value).select(who=col("u")).select(a=col(f"who.{read}", str)).to("v")
    assert masked(OutputOrigins(app.plan()).derivations_of("v"), {"a": "x"}) == {"a": HIDDEN if is_hidden else "x"}


@pytest.mark.parametrize("source_part", ["u.email.*", "u.="])
def test_a_rule_may_name_the_branch_of_an_avro_union(source_part):
    shown = masked([Derivation("v", "a", "t", source_part)], {"a": {"email": "x"}}, ["u.shop.Person.email"])
    assert "x" not in str(shown)


def test_a_topic_that_nests_its_own_field_gets_a_finite_mask():
    cycle = [Derivation("v", "a", "t", "u.="), *(Derivation("v", f"a.{name}", "v", "a.=") for name in "bcd")]
    assert "x" not in str(masked(cycle, {"a": {"b": {"c": {"email": "x"}}}}))
