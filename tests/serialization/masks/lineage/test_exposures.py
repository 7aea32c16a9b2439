"""What is shown only because masks do not follow their data."""

from __future__ import annotations

from moldau.serialization.masks.lineage.exposures import find_exposures
from tests.support.column_copies import RULES, TABLE, rules_in


def test_each_copy_of_a_masked_column_is_named(shop, tmp_path):
    assert find_exposures(rules_in(tmp_path, RULES + RULES.replace("customers", TABLE)), shop) == [
        "view contacts: column address",
        f"topic {TABLE}: former name mail, key, header __debezium.newkey, header __debezium.oldkey",
        "topic domains: column domain, key, header to",
        "topic failed: column email",
        "topic letters: whole value",
        "program shop: its internal topics",
    ]


def test_what_another_rule_masks_or_releases_is_no_exposure(shop, tmp_path):
    rules = f"""{RULES}
        [[mask]]
        topics = ["contacts"]
        release = ["address"]
        [[mask]]
        topics = ["failed", "letters"]
        value = true
        [[mask]]
        topics = ["{TABLE}"]
        value = ["email", "mail"]
        key = ["email"]
        headers = ["__debezium.oldkey", "__debezium.newkey"]
    """
    assert find_exposures(rules_in(tmp_path, rules), shop) == ["program shop: its internal topics"]


def test_an_operators_login_finds_shares(site, tmp_path):
    assert find_exposures(rules_in(tmp_path), site.root) == [
        "view blue.contacts: column address",
        "view red.contacts: column address",
        "share blue.clients of the topic red.customers: column email",
    ]
    rules = rules_in(tmp_path, RULES + RULES.replace("customers", "clients"))
    assert not any("share" in exposure for exposure in find_exposures(rules, site.root))


def test_a_tenants_login_finds_only_its_own_topics(site, tmp_path):
    assert find_exposures(rules_in(tmp_path), site.connection("red/admin")) == ["view contacts: column address"]
