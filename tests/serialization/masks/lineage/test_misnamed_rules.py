"""Rules that hide nothing because they misname their topic."""

import pytest

from moldau.serialization.masks.lineage.misnamed_rules import find_misnamed_rules
from tests.support.column_copies import RULES, TABLE, rules_in


@pytest.mark.parametrize(("name", "meant"), [("db.users", TABLE), ("customer", "customers")])
def test_the_topic_that_a_rule_seems_to_mean_is_named(shop, tmp_path, name, meant):
    (problem,) = find_misnamed_rules(rules_in(tmp_path, RULES.replace("customers", name)), shop)
    assert problem.startswith(f"the masking rule for {name} hides nothing")
    assert problem.endswith(f"Did you mean {meant}?")


@pytest.mark.parametrize("name", ["customers", "custom*", "invoices"])
def test_an_existing_topic_a_pattern_and_a_future_topic_are_accepted(shop, tmp_path, name):
    assert find_misnamed_rules(rules_in(tmp_path, RULES.replace("customers", name)), shop) == []
