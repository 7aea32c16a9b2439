"""The audit page says who read a topic, including the console's own users."""

import pytest

from moldau.console.monitoring import topic_access
from moldau.core.protocol.derivations import copy_of, encode_item
from moldau.core.protocol.messages import delete_records
from tests.console.pages.access.test_tenants import log_in
from tests.support.console.asgi_client import Web
from tests.support.security.audited_site import audited_site
from tests.support.tenants import ROOT
from tests.support.wire import batches
from tests.support.wire.simple_requests import fetch_one, new_topic, produce

pytestmark = pytest.mark.slow
QUESTION = "/audit?topic=red.topic-1"


@pytest.fixture
def audited(tmp_path):
    with audited_site(tmp_path) as started:
        with started.site.wire(ROOT) as wire:
            produce(wire, new_topic(wire, name="red.topic-1"), batches.build([b"tea"] * 50))
        assert started.events("red.topic-1")
        yield started


def test_an_export_is_found_under_the_name_of_its_user(audited):
    with Web({"here": audited.site.root}) as web:
        log_in(web, "red/admin")
        for _ in range(2):
            audited.next_interval()
            assert "tea" in web.get("/topics/topic-1/export").source
        assert audited.users("read", "red.topic-1") == ["red/admin"] * 2
        assert web.get(QUESTION).status == 403
        log_in(web, ROOT)
        assert "Who read the topic" in web.get("/audit").text
        assert "User:red/admin 127.0.0.1 read" in web.get(QUESTION).text
        assert "has no read or write" in web.get(f"{QUESTION}&until=2020-01-01").text
        assert "TENANT.TOPIC" in web.get("/audit?topic=topic-1").text
        assert "<img" not in web.get('/audit?topic="><img src=x>').source.partition("<main")[2]
        assert web.get(f"{QUESTION}&since=yesterday").status == 400


def test_the_page_says_what_it_could_not_search(audited, monkeypatch):
    with Web({"here": audited.site.root}) as web, audited.site.wire(ROOT) as wire:
        log_in(web, ROOT)
        assert "Older events" not in web.get(QUESTION).text
        trimmed = delete_records.DeleteRecordsTopic("audit", [delete_records.DeleteRecordsPartition(0, 1)])
        wire.call(delete_records.DeleteRecordsRequest([trimmed], 30_000), delete_records.DeleteRecordsResponse, 2)
        assert "Older events have been deleted" in web.get(QUESTION).text
        monkeypatch.setattr(topic_access, "SEARCH_S", 0)
        assert "ran out of time" in web.get(QUESTION).text


def test_the_page_has_the_readers_of_a_copy(audited):
    with Web({"here": audited.site.root}) as web, audited.site.wire(ROOT) as wire:
        declaration = encode_item("topic-2", copy_of("red.topic-1", "topic-2"))
        fetch_one(wire, new_topic(wire, name="topic-2", moldau_origins=declaration))
        assert audited.events("topic-2")
        log_in(web, ROOT)
        assert f"User:{ROOT} 127.0.0.1 read topic-2" in web.get(QUESTION).text
