"""The audit log has the ids of tenants and the origins of topics, once a day and after each change."""

import json

import pytest

from moldau.cli.main import run
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.admin.tenants import describe_tenant, share_topic
from moldau.client.origins.publisher import OriginPublisher
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.protocol.derivations import copy_of, encode_item
from moldau.core.server.audit.catalog_events import CatalogEvents
from moldau.security.audit.config import DAY_MS
from moldau.security.tenants.tenant import Tenant
from tests.security.audit.test_event_queue import trail
from tests.support.security.audited_site import audited_site
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import fetch_one, new_topic


def image(origins):
    """Return an image with the tenant red, and with topics that have these declarations."""
    return MetadataImage(
        topics_by_name={name: TopicImage(name, bytes(16), ()) for name in origins},
        configs={(ResourceType.TOPIC, name): {"moldau.origins": text} for name, text in origins.items() if text},
        tenants={"red": Tenant(name="red", id="A")},
    )


def logged(queue):
    """Empty the queue, and return the topics and tenants that its events describe."""
    events = queue.take(10_000)
    queue.written(events)
    return sorted(data.get("topic") or data["tenant"] for data in (json.loads(event)["data"] for event in events))


def test_a_fact_is_logged_once_a_day_and_when_it_changes():
    queue, _ = trail()
    catalog = CatalogEvents(queue, logs_origins=True)
    topics = {"plain": "", "red.orders": "", "view": "a"}
    catalog.tick(image(topics), 0)
    assert logged(queue) == ["red", "red.orders", "view"]
    catalog.tick(image(topics), DAY_MS - 2)
    assert logged(queue) == []
    changed = image(topics | {"view": "a,b"})
    catalog.accessed(changed, "view")
    assert logged(queue) == ["view"]
    catalog.tick(changed, DAY_MS - 1)
    assert logged(queue) == []
    catalog.tick(changed, DAY_MS)
    assert logged(queue) == ["red", "red.orders", "view"]


def test_a_deleted_topic_is_no_longer_counted():
    catalog = CatalogEvents(trail()[0], logs_origins=True)
    catalog.tick(image({"view": "a", "other": "b"}), 0)
    catalog.tick(image({"other": "b"}), 0)
    assert catalog.derived_topics == 1


def test_without_the_setting_derived_topics_are_only_counted():
    queue, _ = trail()
    catalog = CatalogEvents(queue, logs_origins=False)
    catalog.tick(image({"view": "a"}), 0)
    catalog.accessed(image({"view": "a"}), "view")
    assert (logged(queue), catalog.derived_topics) == (["red"], 1)


def test_large_declarations_wait_for_room_and_block_no_login():
    queue, _ = trail(queue_bytes_max=128 << 10, when_full="refuse")
    catalog = CatalogEvents(queue, logs_origins=True)
    large = image({f"view-{number}": "a" * 30_000 for number in range(9)})
    names = []
    for _ in range(10):
        catalog.tick(large, 0)
        assert not queue.full
        names += logged(queue)
    assert sorted(names) == ["red", *large.topics_by_name]


@pytest.mark.slow
def test_the_report_has_a_deleted_tenants_read_of_its_deleted_copy(tmp_path, capsys):
    def report(*options):
        audited.all_events()
        assert run(["audit", "access", str(audited.directory), "--topic", "red.topic-1", *options]) == 0
        return capsys.readouterr()

    def copy_and_read():
        site.add_tenant("blue")
        share_topic(site.root, "red", "topic-1", "blue", "alias")
        with site.wire("blue/admin") as blue:
            copy = new_topic(blue, name="topic-2")
            new_topic(blue, name="unaudited")
            publisher = OriginPublisher(site.connection("blue/admin"), "app", lambda topic: copy_of("alias", topic))
            publisher.declare(["topic-2", "unaudited"])
            fetch_one(blue, copy)
        wait_until(lambda: "blue[.]unaudited" in report().err)

    with audited_site(tmp_path) as audited:
        site = audited.site
        with site.wire("red/admin") as red:
            new_topic(red, name="earlier", moldau_origins=encode_item("earlier", copy_of("items", "earlier")))
            wait_until(lambda: any("derived_topics" in event["data"] for event in audited.all_events()))
            fetch_one(red, new_topic(red, name="topic-1"))  # only the share causes an event with its id
        copy_and_read()
        old_id = describe_tenant(site.root, "blue").tenant.id
        delete_tenant(site.root, "blue")
        assert report("--output", "name").out.split() == ["User:red/admin", "User:blue/admin"]
        copy_and_read()  # in the same interval, with the same names
        rows = json.loads(report("--output", "json").out)
        assert [(row["topic"], row["deleted_tenants"]) for row in rows] == [
            ("red.topic-1", []),
            ("blue.topic-2", [f"blue:{old_id}"]),
            ("blue.topic-2", []),
        ]
        assert report().out.split()[5:8] == ["TOPIC", "DELETED", "TENANTS"]
        assert report("--no-copies", "--output", "name").out.split() == ["User:red/admin"]
        assert not [event for event in audited.all_events() if event["type"] == "moldau.audit.authorization"]
    assert run(["audit", "verify", str(audited.directory)]) == 0
