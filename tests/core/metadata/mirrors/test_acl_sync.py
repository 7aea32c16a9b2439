"""Copied ACLs name no other team, and stop following the source for a team that has moved."""

import pytest

from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.mirrors.acl_sync import AclSync
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.mirrors import MIRROR, MIRROR_RESOURCE, PROMOTED_TOPIC, MirrorConfig
from moldau.core.protocol.stored.metadata import ConfigRecord
from moldau.security.acl_text import parse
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


def synced(image, config, text):
    for records in AclSync(image, "old", config, {}, CONSUMED).steps(
        parse(text), lambda _: False, allows_everyone=False
    ):
        image = replayed(image, records) if records else image
    return image


@pytest.mark.parametrize(
    ("own", "foreign"),
    [
        (RED + "allow User:red read on group unused", "deny User:blue read on group *"),
        (RED + "deny User:* read on group admin", "deny User:* read on group blue-billing"),
        (RED + "allow User:* read on group red-billing", "allow User:* read on group blue-billing"),
        (RED + "allow User:* read on group *\ndeny User:eve read on group *", ""),
        ("allow User:ops read on topic *\nallow User:ops read on group *", "allow User:ops read on group blue-billing"),
        ("allow User:* describe on topic *", "allow User:blue-2 read on group blue-unused"),
        (
            "allow User:* all on topic red-orders\nallow User:ann read on group red-billing\n"
            "allow User:bo write on transactional-id shop",
            "allow User:blue-2 read on group blue-billing",
        ),
    ],
)
def test_a_tenant_gets_the_acls_that_it_needs_and_none_of_another_team(own, foreign):
    image = synced(mirrored("t.red-orders"), MirrorConfig(tenant="t", topics="red-.*"), f"{own}{BLUE}{foreign}")
    assert "blue" not in str(list(image.acls.values()))
    assert len(image.acls) == len(parse(own))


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
