"""The masks of a share group's topic apply to its dead letters."""

import pytest

from moldau.client.admin.configs import append_to_topics
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.origins.store import read_origins
from moldau.core.base.options import SHORT_MAX
from moldau.core.coordinators.share.in_flight import REJECT
from moldau.core.metadata.configs.dead_letters import ENABLE, TOPIC
from moldau.core.protocol.derivations import UNKNOWN_SOURCE
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG
from moldau.serialization.masks.origin_logins import OriginLogin
from moldau.serialization.masks.resolver import MaskResolver
from moldau.serialization.masks.rules import column_rules
from tests.support.coordinators.share_queue import SETTINGS
from tests.support.security.followed_masks import hidden_fields, mask_of
from tests.support.security.user_queue import UserQueue
from tests.support.tenants import tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_topic


def with_dead_letter_topic(queue):
    name = f"dlq.{queue.group}"
    new_topic(queue.wire, name=name, **{ENABLE: "true"})
    queue.configure({TOPIC: name})
    return Connection.build(f"127.0.0.1:{queue.broker.port}", ""), name


def reject_one(member):
    ((offset, _, _),) = wait_until(member.fetch, "it has the record")
    assert member.acknowledge(offset, offset, REJECT) == 0


def test_the_topic_is_declared_once_before_the_first_rejection_is_confirmed(queue):
    connection, dead = with_dead_letter_topic(queue)
    member = queue.member()
    for _ in range(2):
        queue.produce(1)
        reject_one(member)
        mask = mask_of(connection, dead, "email", queue.topic.name)
        assert hidden_fields(mask) == {"email"}
        assert mask.header_text("__dlq.errors.checksum")
        assert not mask.header_text("__dlq.errors.message")
    assert "," not in read_origins(connection, [dead]).texts[dead]


def test_a_full_declaration_hides_the_records_and_does_not_stop_the_group(queue):
    connection, dead = with_dead_letter_topic(queue)
    with BrokerPool(connection) as brokers:
        assert not append_to_topics(brokers.any, ORIGINS_CONFIG, {dead: "x" * (SHORT_MAX - 10)})[0].error_code
    queue.produce(1)
    reject_one(queue.member())
    assert read_origins(connection, [dead]).texts[dead].endswith(f",{UNKNOWN_SOURCE}")


@pytest.mark.slow
def test_a_tenant_inherits_the_masks_of_its_own_and_of_shared_topics(tmp_path):
    with tenant_broker(tmp_path, SETTINGS, ["blue"]) as site, UserQueue(site, "blue/admin") as owner:
        site.add_tenant("red", {"share.theirs": f"blue.{owner.topic.name}"})
        with UserQueue(site, "red/admin", "theirs") as reader:
            dead = reader.add_dead_letter_topic().name
            own_dead = owner.add_dead_letter_topic().name
            owner.produce(b"job")
            for queue in (owner, reader):
                reject_one(queue.member())
        blue, red = site.connection("blue/admin"), site.connection("red/admin")
        for name in (owner.topic.name, f"blue.{owner.topic.name}"):
            assert hidden_fields(mask_of(blue, own_dead, "email", name)) == {"email"}
        for name in ("theirs", f"blue.{owner.topic.name}"):
            resolver = MaskResolver(column_rules(name, "email"), OriginLogin(red), OriginLogin(site.root))
            assert [rule.fields for rule in resolver.mask(dead).value] == [(("email",),)]
        assert not any("blue" in row.source for row in read_origins(red, [dead]).derivations(dead))
