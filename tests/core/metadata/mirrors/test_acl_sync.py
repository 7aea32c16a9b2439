"""Copied ACLs name no other team, and stop following the source for a team that has moved."""

import pytest

from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.mirrors.acl_sync import AclSync
from moldau.core.metadata.mirrors.mirror_alteration import alter_mirror
from moldau.core.metadata.mirrors.name_acls import missing_grant_notes
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.mirrors import (
    MIRROR,
    MIRROR_RESOURCE,
    PROMOTED_TOPIC,
    SUBJECT_NAMES,
    MirrorConfig,
    mirror_config,
)
from moldau.core.protocol.stored.metadata import AccessControlEntryRecord, ConfigRecord
from moldau.security.acl_text import format_acl, parse
from moldau.security.roles import role_acls
from moldau.security.tenants.tenant import Tenant
from tests.support.metadata.images import replayed, with_topics

CONSUMED = {"t.red-billing": {"t.red-orders"}, "t.blue-billing": {"t.blue-orders"}}
BLUE = """
allow User:blue read on topic blue-orders
allow User:blue read on group blue-billing
allow User:blue write on transactional-id blue-shop
"""
RED = "allow User:red read on topic red-orders\nallow User:red read on group red-billing\n"


def mirrored(*names):
    image = with_topics(*(NewTopic(name, 1) for name in names))
    return replayed(image, [ConfigRecord(ResourceType.TOPIC, name, MIRROR, "old") for name in names])


def synced(image, config, text, source_topics=()):
    for records in AclSync(
        image, mirror="old", config=config, unrelated={}, consumed=CONSUMED, source_topics=source_topics
    ).steps(parse(text), lambda _: False, allows_everyone=False):
        image = replayed(image, records) if records else image
    return image


@pytest.mark.parametrize(
    ("own", "foreign"),
    [
        (RED + "allow User:red read on group unused", "deny User:blue read on group *"),
        (RED + "deny User:* read on group red-admin", "deny User:* read on group blue-billing"),
        (RED + "allow User:red read on group *", "deny User:red read on group blue-unused"),
        (RED + "allow User:red write on transactional-id shop", "deny User:* write on transactional-id blue-shop"),
        (RED + "allow User:red all on group prefixed shop\ndeny User:red all on group shop-admin", ""),
        (RED + "allow User:* write on transactional-id red-shop", "allow User:* write on transactional-id blue-shop"),
        (
            RED + "allow User:red write on transactional-id prefixed red-",
            "allow User:red read on topic blue-orders\nallow User:red write on transactional-id blue-shop\n"
            "allow User:red read on group blue-unused",
        ),
        ("allow User:ops describe on topic *", "allow User:ops describe on group blue-unused"),
        (RED + "allow User:* read on group red-billing", "allow User:* read on group blue-billing"),
        (RED + "allow User:* read on group *\ndeny User:eve read on group *", ""),
        ("allow User:ops read on topic *\nallow User:ops read on group *", "allow User:ops read on group blue-billing"),
        ("allow User:* describe on topic *", "allow User:blue-2 read on group blue-unused"),
        (
            "allow User:* all on topic red-orders\nallow User:ann read on group red-billing\n"
            "allow User:bo write on transactional-id red-shop",
            "allow User:blue-2 read on group blue-billing\nallow User:bo write on transactional-id blue-shop",
        ),
    ],
)
def test_a_tenant_gets_the_acls_that_it_needs_and_none_of_another_team(own, foreign):
    image = synced(mirrored("t.red-orders"), MirrorConfig(tenant="t", topics="red-.*"), f"{own}{BLUE}{foreign}")
    assert "blue" not in str(list(image.acls.values()))
    assert len(image.acls) == len(parse(own))


@pytest.mark.parametrize(
    ("protects", "local_tenants", "are_copied"), [(True, ["hr"], False), (True, [], True), (False, ["hr"], True)]
)
def test_a_protecting_mirror_leaves_out_grants_that_reach_local_tenants(protects, local_tenants, are_copied):
    narrow = parse(RED + "deny User:eve read on group *")
    broad = parse("allow User:ops alter on cluster kafka-cluster\nallow User:ops read on group *")
    unrelated = {name: Tenant(name=name) for name in local_tenants}
    sync = AclSync(mirrored("red-orders"), "old", MirrorConfig(protects_tenants=protects), unrelated, CONSUMED)
    _, added, _ = sync.steps([*narrow, *broad], lambda _: False, allows_everyone=False)
    assert set(replayed(mirrored(), added).acls.values()) == {*narrow, *(broad if are_copied else ())}
    assert ("not copied, because they would reach local tenants" in str(sync.notes)) is not are_copied


@pytest.mark.parametrize("at_creation", [False, True])
def test_a_mirror_keeps_the_protection_that_it_was_created_with(at_creation):
    def altered(image, settings, protects):
        changes = [ConfigChange(key, AlterConfigOp.SET, value) for key, value in settings.items()]
        alteration = ConfigAlteration(MIRROR_RESOURCE, "old", changes)
        return replayed(image, alter_mirror(image, alteration, 1, protects_tenants=protects))

    image = altered(MetadataImage(), {"state": "mirroring", "bootstrap.servers": "old:9092"}, at_creation)
    image = altered(image, {"topics": "red-.*"}, not at_creation)
    assert mirror_config(image.config(MIRROR_RESOURCE, "old")).protects_tenants is at_creation


def test_a_shared_users_role_shows_no_topic_of_another_team():
    roles = role_acls("User:ops", {"role": "reader", "topics": ["red-orders", "blue-orders"]})
    config = MirrorConfig(tenant="t", topics="(?!blue-).*")
    image = synced(mirrored("t.red-orders"), config, "\n".join(map(format_acl, roles)))
    assert seen_by_tenant(image) == set(parse("allow User:ops read on topic red-orders"))


@pytest.mark.parametrize("is_copied", [False, True])
def test_a_setting_copies_the_transactional_ids_of_a_shared_user(is_copied):
    config = MirrorConfig(tenant="t", topics="red-.*", copies_shared_acls=is_copied)
    source = RED + "allow User:red read on topic other\nallow User:red write on transactional-id shop"
    names = {acl.name for acl in synced(mirrored("t.red-orders"), config, source).acls.values()}
    assert ("t.shop" in names) == is_copied
    assert "t.other" not in names


def test_a_withheld_acl_is_listed_until_it_is_created_here():
    config = MirrorConfig(tenant="t", topics="red-.*")
    source = parse(RED + "allow User:red read on topic other\nallow User:red write on transactional-id shop")

    def withheld(image):
        sync = AclSync(image, "old", config, {}, CONSUMED)
        sync.steps(source, lambda _: False, allows_everyone=False)
        return [note.text.rpartition(": ")[2] for note in sync.notes if "another team's" in note.text]

    image = mirrored("t.red-orders")
    assert withheld(image) == ["allow User:t/red write on transactional-id t.shop"]
    assert withheld(replayed(image, [AccessControlEntryRecord(b"1" * 16, *parse(withheld(image)[0])[0])])) == []


@pytest.mark.parametrize("topics", [".*", ".*-orders"])
def test_a_team_that_has_moved_can_be_locked_out_at_the_source(topics):
    config = MirrorConfig(topics=topics)
    promotion = [
        ConfigRecord(ResourceType.TOPIC, "red-orders", MIRROR, None),
        ConfigRecord(MIRROR_RESOURCE, "old", PROMOTED_TOPIC + "red-orders", "red-.*"),
    ]
    image = replayed(synced(mirrored("red-orders", "blue-orders"), config, RED + BLUE), promotion)
    lockout = "deny User:* write on topic red-orders\ndeny User:red all on topic *\ndeny User:red all on group *"
    assert set(synced(image, config, lockout).acls.values()) == set(parse(RED))


HR = MirrorConfig(tenant="t", topics="hr-.*", excluded_topics="hr-blue")
HR_READS = "allow User:hr read on topic hr-pay\n"
HR_PREFIX = "allow User:hr read on topic prefixed hr-\n"


def with_subject(*topics):
    settings = {"tenant": "t", SUBJECT_NAMES: '["co.Pay"]'}
    records = [ConfigRecord(MIRROR_RESOURCE, "old", key, text) for key, text in settings.items()]
    return replayed(mirrored("t.hr-pay", *topics), records)


def seen_by_tenant(image):
    return set(parse("\n".join(map(format_acl, image.acls.values())).replace(" t.", " ").replace(":t/", ":")))


@pytest.mark.parametrize(
    ("source", "copied"),
    [
        ("allow User:hr write on topic co.Pay", "allow User:hr write on topic co.Pay"),
        ("allow User:hr read on topic co.Blue\nallow User:blue read on topic co.Pay", ""),
        ("allow User:hr read on topic *\ndeny User:blue read on topic co.Pay", "allow User:hr read on topic co.Pay"),
        (
            "allow User:* read on topic prefixed co.\ndeny User:eve all on topic prefixed c",
            "allow User:* read on topic co.Pay\ndeny User:eve all on topic co.Pay",
        ),
        (HR_PREFIX + "deny User:* all on topic hr-later", HR_PREFIX + "deny User:* all on topic hr-later"),
        (HR_PREFIX + "deny User:hr all on topic hr-blue", ""),
        ("allow User:hr read on topic prefixed h", ""),
        ("allow User:hr create on topic hr-later", "allow User:hr create on topic hr-later"),
    ],
)
def test_a_team_keeps_its_rights_on_subjects_and_future_topics_and_gains_none(source, copied):
    assert seen_by_tenant(synced(with_subject(), HR, HR_READS + source)) == set(parse(HR_READS + copied))


@pytest.mark.parametrize(("source_topics", "is_copied"), [(["hr-pay"], True), (["hr-pay", "co.Pay"], False)])
def test_a_user_of_another_teams_topic_stays_shared_if_the_tenant_gets_its_subject(source_topics, is_copied):
    source = HR_READS + "allow User:hr read on topic co.Pay\nallow User:hr write on transactional-id copier"
    image = synced(with_subject(), HR, source, source_topics)
    assert ("t.copier" in {acl.name for acl in image.acls.values()}) == is_copied


def test_a_prefix_does_not_open_a_topic_that_the_tenant_already_has():
    image = replayed(with_subject("t.hr-own"), [ConfigRecord(ResourceType.TOPIC, "t.hr-own", MIRROR, None)])
    assert seen_by_tenant(synced(image, HR, HR_PREFIX)) == set(parse(HR_READS))


def test_a_grant_that_outlives_its_original_keeps_its_denials():
    denial = "deny User:* read on topic hr-later"
    promotion = [
        ConfigRecord(ResourceType.TOPIC, "t.hr-pay", MIRROR, None),
        ConfigRecord(MIRROR_RESOURCE, "old", PROMOTED_TOPIC + "t.hr-pay", "hr-pay"),
    ]
    image = replayed(synced(with_subject(), HR, HR_PREFIX + denial), promotion)
    assert seen_by_tenant(synced(image, HR, denial)) == set(parse(HR_READS + HR_PREFIX + denial))


def test_an_omitted_denial_is_listed_before_any_number_of_grants():
    sync = AclSync(with_subject(), "old", HR, {}, {})
    source = [f"allow User:u{number} read on topic *" for number in range(30)]
    source.append("deny User:u0 read on topic prefixed keys")
    sync.steps(parse("\n".join(source)), lambda _: False, allows_everyone=False)
    assert sync.notes[0].text.endswith("on topic prefixed t.keys")


def test_narrowed_and_omitted_acls_are_listed():
    sync = AclSync(with_subject(), "old", HR, {}, {})
    source = "allow User:hr all on topic prefixed h\nallow User:hr create on cluster\nallow User:bo read on group g"
    sync.steps(parse(source), lambda _: False, allows_everyone=False)
    assert [note.text.rpartition(" on ")[2] for note in sync.notes] == ["topic prefixed t.h", "cluster", "group t.g"]


@pytest.mark.parametrize(
    ("source", "missing"),
    [
        ("", ["User:NAME (co.Pay)"]),
        (HR_READS + "allow User:mirror read on topic *", ["User:hr (co.Pay)"]),
        (HR_READS + "allow User:* read on topic co.Pay", []),
    ],
)
def test_the_status_says_who_cannot_read_a_subject(source, missing):
    notes = missing_grant_notes(synced(with_subject(), HR, source), "old", HR)
    assert [note.text.rpartition(": ")[2] for note in notes] == missing
