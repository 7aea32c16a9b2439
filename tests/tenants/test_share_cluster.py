"""A tenant's share group on three nodes that are not super users."""

from contextlib import closing

import pytest

from moldau.core.coordinators.share.in_flight import REJECT
from moldau.security.acl import CLUSTER_NAME, AclOperation, AclResourceType
from tests.support.security.followed_masks import hidden_fields, mask_of
from tests.support.security.user_queue import DEAD_LETTER_TOPIC
from tests.support.tenants import ROOT, tenant_cluster
from tests.support.waiting import wait_until
from tests.support.wire.share_member import ShareMember
from tests.support.wire.simple_requests import Topic
from tests.tenants.messages import texts
from tests.tenants.parties import GROUP, SAME, SETTINGS, Party

OPEN_AT_FIRST = {"super.users": f"User:{ROOT}", "allow.everyone.if.no.acl.found": "true"}
DEAD = "dlq.orders"


def restrict_nodes(root):
    root.do("CreateAcls", 3, **root.acl("*", user=ROOT))  # no topic is open any more
    for operation in (AclOperation.CLUSTER_ACTION, AclOperation.CREATE):
        root.do("CreateAcls", 3, **root.acl(CLUSTER_NAME, AclResourceType.CLUSTER, "ANONYMOUS", operation))


def add_dead_letter_topic(red):
    enabled = {"configs__name": "errors.deadletterqueue.group.enable", "configs__value": "true"}
    red.do("CreateTopics", 7, DEAD, **red.topic_fields() | enabled)
    group = {"resource_type": GROUP, "resource_name": SAME}
    red.do("IncrementalAlterConfigs", 1, **group, configs__name=DEAD_LETTER_TOPIC, configs__value=DEAD)
    request = red.request("DescribeConfigs", 4, **group, configuration_keys=DEAD_LETTER_TOPIC)
    wait_until(
        lambda: all(DEAD.encode() in texts(red.ask("DescribeConfigs", request, 4, node)) for node in red.nodes),
        "every node has the setting",
    )


@pytest.mark.slow
def test_the_documented_rights_of_nodes_suffice_for_share_state_and_dead_letters(tmp_path, caplog):
    with (
        tenant_cluster(tmp_path, SETTINGS | OPEN_AT_FIRST, ["red"], threads=True) as site,
        closing(Party(site, "", ROOT, "ivory", 0)) as root,
        closing(Party(site, "red", "red/admin", "scarlet", 0)) as red,
    ):
        restrict_nodes(root)
        red.do("FindCoordinator", 3, key=SAME)
        topic = Topic(red.create_topic(SAME, partitions=3), red.topic_ids[SAME])
        add_dead_letter_topic(red)
        leaders = {part.partition_index: part.leader_id for part in red.do("Metadata", 9).topics[0].partitions}
        assert len(set(leaders.values())) > 1  # so one of them has to use the network
        for index, leader in leaders.items():
            red.do("Produce", 9, transactional_id=None, acks=-1, index=index, records=red.batch())
            red.do("AlterShareGroupOffsets", 0, partition_index=index, start_offset=0)
            with site.wire(red.user, leader - 1) as wire:
                member = ShareMember(wire, SAME, topic, index)
                wait_until(member.fetch, "it has the record")
                assert member.acknowledge(0, 0, REJECT) == 0
        assert red.do("ListOffsets", 7, DEAD, replica_id=-1, timestamp=-1).topics[0].partitions[0].offset == 3
        user = site.connection(red.user)
        wait_until(lambda: hidden_fields(mask_of(user, DEAD, "email", SAME)) == {"email"}, "the mask follows")
        assert "masks do not apply" not in caplog.text
