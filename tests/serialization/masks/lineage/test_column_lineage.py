"""Where a column goes, and whether it is masked there."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.connect_rest import ConnectorStatus
from moldau.client.errors import NotFound
from moldau.client.net.user_logins import LoginTarget
from moldau.core.base.errors import ConfigError
from moldau.core.protocol.derivations import Derivation
from moldau.serialization.masks.lineage.columns import UnknownColumn, column_lineage
from moldau.serialization.masks.resolver import ServerMasks
from moldau.serialization.masks.rules import MaskingRules
from tests.support.brokers.ports import refusing_port
from tests.support.column_copies import RULES, TABLE, create, create_contacts, rules_in
from tests.support.security.limited_user import team_in

RELEASES = RULES + '[[mask]]\ntopics = ["contacts", "letters"]\nrelease = ["address"]\n'


def trace(connection, rules, topic="customers", column="email", server=None, **more):
    with closing(ServerMasks(rules, [LoginTarget("", server)] if server else [])) as masks:
        return column_lineage(masks, connection, topic, column, **more)


def lines(lineage):
    return [f"{place.kind} {place.name}, {place.protection}: {place.description}" for place in lineage.places]


@pytest.mark.parametrize(("follows", "state"), [(False, "not masked"), (True, "masked")])
def test_each_place_is_listed_with_its_names_and_its_actual_mask(shop, tmp_path, follows, state):
    found = trace(shop, rules_in(tmp_path, follows=follows))
    assert lines(found) == [
        "topic customers, masked: column email",
        f"view contacts, {state}: column address",
        f"topic domains, {state}: column domain, key, header to",
        f"topic failed, {state}: column email",
        f"topic letters, {state}: whole value",
        f"program shop, {state}: 2 internal topics",
        "sink crm, in clear: reads contacts",
    ]
    assert ["do not follow" in note for note in found.notes] == ([] if follows else [True])


def test_a_release_also_applies_downstream(shop, tmp_path):
    found = lines(trace(shop, rules_in(tmp_path, RELEASES, follows=True)))
    assert "view contacts, released: column address" in found
    assert "topic domains, released: column domain, key, header to" in found
    assert {"topic letters, masked: whole value", "topic letters, released: column address"} <= set(found)


def test_a_program_is_masked_only_if_all_its_internal_topics_are(shop, tmp_path):
    rules = '[[mask]]\ntopics = ["*-changelog"]\nvalue = true\nkey = true\n'
    assert "program shop, not masked: 2 internal topics" in lines(trace(shop, rules_in(tmp_path, rules)))


def test_a_captured_table_repeats_a_column_in_itself(shop, tmp_path):
    assert lines(trace(shop, rules_in(tmp_path, RULES.replace("customers", TABLE)), TABLE)) == [
        f"topic {TABLE}, masked: column email, header moldau.texts, header moldau.values",
        f"topic {TABLE}, not masked: former name mail, key, header __debezium.newkey, header __debezium.oldkey",
    ]


def test_a_sink_is_found_by_its_config_or_by_its_own_group(shop):
    def connector(name, kind, config):
        return ConnectorStatus(name, kind, "RUNNING", "", (), config)

    connectors = [
        connector("new", "sink", {"topics": "countries, letters"}),
        connector("pattern", "sink", {"topics.regex": "c.*", "consumer.override.group.id": "connect-crm"}),
        connector("files", "source", {"topic": "customers"}),
    ]
    assert [line for line in lines(trace(shop, MaskingRules(), connectors=connectors)) if "sink" in line] == [
        "sink new, in clear: reads letters",
        "sink pattern, in clear: reads contacts",
    ]


@pytest.mark.parametrize(
    ("topic", "column", "error", "text"),
    [
        ("contacts", "adress", UnknownColumn, r"no column adress; did you mean address\?"),
        (TABLE, "EMAIL", UnknownColumn, r"did you mean email\?"),
        (TABLE, "zzz", UnknownColumn, "it has age, email, mail"),
        ("custmers", "email", NotFound, r"does not exist.*did you mean customers\?"),
        ("customers", "", ConfigError, "is not a column"),
    ],
)
def test_a_wrong_name_is_an_error(shop, topic, column, error, text):
    with pytest.raises(error, match=text):
        trace(shop, MaskingRules(), topic, column)


def test_an_unconfirmed_column_of_a_topic_without_declared_columns_gets_a_note(shop):
    note = trace(shop, MaskingRules(), column="emial").notes[0]
    assert note.startswith("Check the spelling of emial")
    assert note.endswith("did you mean email?")


def test_a_schema_gives_the_columns_and_their_former_names(shop, api, tmp_path):
    field = {"name": "contact", "type": "string", "aliases": ["email"]}
    api.register("customers-value", json.dumps({"type": "record", "name": "Customer", "fields": [field]}))
    registry = api.listener.url
    assert lines(trace(shop, rules_in(tmp_path), column="contact", registry=registry))[:2] == [
        "topic customers, masked: column contact, column email",
        "view contacts, not masked: column address",
    ]
    with pytest.raises(UnknownColumn):
        trace(shop, MaskingRules(), column="phone", registry=registry)


def test_a_json_schema_may_lack_a_column_that_the_records_have(shop, api):
    api.register("customers-value", '{"type": "object", "properties": {"phones": {}}}', schemaType="JSON")
    found = trace(shop, MaskingRules(), column="phone", registry=api.listener.url)
    assert found.notes[0].endswith("did you mean phones?")


def test_a_registry_that_is_down_gets_a_note(shop):
    with refusing_port() as port:
        found = trace(shop, MaskingRules(), registry=f"http://127.0.0.1:{port}")
    assert "the schemas cannot be read" in found.notes[0]
    assert "view contacts, not masked: column address" in lines(found)


def test_a_user_sees_only_the_topics_that_they_may_describe(tmp_path):
    with team_in(tmp_path) as team:
        create(team.admin, "customers")
        create_contacts(team.admin)
        create(team.admin, "mailing", [Derivation("mailing", "to", "contacts", "address")])
        Admin(team.admin).create_topic("broken", 1, 1, {"moldau.origins": "garbage"})
        team.allow("describe on topic customers", "describe on topic mailing")
        found = trace(team.bob, rules_in(tmp_path, follows=True), server=team.admin)
        assert lines(found) == ["topic customers, masked: column email", "topic mailing, masked: column to"]
        assert found.notes == []
        assert "the origins of broken are damaged" in trace(team.admin, MaskingRules()).notes[-1]
        with pytest.raises(NotFound, match=r"may not describe it$"):
            trace(team.bob, MaskingRules(), "contacts", "address")


@pytest.mark.parametrize(("follows", "state"), [(False, "not masked"), (True, "masked")])
def test_an_operator_sees_the_shares_and_what_their_readers_derive(site, tmp_path, follows, state):
    assert lines(trace(site.root, rules_in(tmp_path, follows=follows), "red.customers")) == [
        "topic red.customers, masked: column email",
        f"view blue.contacts, {state}: column address",
        f"view red.contacts, {state}: column address",
        f"share blue.clients, {state}: column email (red.customers, shared with the tenant blue)",
    ]


def test_a_topic_is_not_confused_with_a_tenants_topic_of_the_same_name(site):
    assert lines(trace(site.root, MaskingRules())) == ["topic customers, not masked: column email"]


@pytest.mark.parametrize(("tenant", "topic"), [("red", "customers"), ("blue", "clients")])
def test_a_tenant_sees_nothing_of_another(site, tmp_path, tenant, topic):
    found = trace(site.connection(f"{tenant}/admin"), rules_in(tmp_path, follows=True), topic, server=site.root)
    assert lines(found) == [f"topic {topic}, masked: column email", "view contacts, masked: column address"]
    assert found.notes == []


def test_without_an_operators_login_a_note_says_why_a_share_counts_as_masked(site, tmp_path):
    found = trace(site.connection("blue/admin"), rules_in(tmp_path, follows=True), "clients", "id")
    assert found.notes[0].startswith("All of clients, contacts counts as masked")
