"""The Logs tab keeps to rights, tenants, masks, the audit log and limits."""

import json

import pytest

from moldau.client.admin import acls
from moldau.console.auth import sessions
from moldau.console.logs.limits import LogLimits
from moldau.console.site import ConsoleOptions
from moldau.security import acl_text
from moldau.serialization.masks import rules as masking
from tests.console.pages.access.test_tenants import log_in
from tests.support.console.asgi_client import Web
from tests.support.security.audited_site import audited_site
from tests.support.tenants import ROOT
from tests.support.wire import batches
from tests.support.wire.simple_requests import new_topic, produce

pytestmark = pytest.mark.slow

LINE = {"timestamp": 981_173_106_000, "severity": "critical", "message": "harmless", "service": "s3cret"}
LOGS = "/topics/topic-1/logs"


@pytest.fixture(scope="module")
def audited(tmp_path_factory):
    with audited_site(tmp_path_factory.mktemp("logs")) as started:
        with started.site.wire(ROOT) as wire:
            produce(wire, new_topic(wire, name="red.topic-1"), batches.build([json.dumps(LINE).encode()] * 5))
        yield started


def test_a_search_is_audited_under_the_name_of_its_user(audited):
    with Web({"here": audited.site.root}) as web:
        log_in(web, "red/admin")
        audited.next_interval()
        earlier = audited.users("read", "red.topic-1")
        assert "5 lines" in web.get(f"{LOGS}/stream").source
        assert audited.users("read", "red.topic-1") == [*earlier, "red/admin"]


def test_without_the_right_to_read_there_are_no_lines_and_no_counts(audited):
    audited.site.add_user("watcher")
    audited.site.add_tenant("other")
    acls.create_acls(audited.site.root, acl_text.parse("allow User:watcher describe on topic red.topic-1"))
    with Web({"here": audited.site.root}) as web:
        for user, topic in (("watcher", "red.topic-1"), ("other/admin", "topic-1"), ("other/admin", "red.topic-1")):
            log_in(web, user)
            assert web.get(f"/topics/{topic}/logs/stream").source.startswith("event: end")
            assert web.get(f"/topics/{topic}/logs/line?partition=0&offset=0").status in (403, 404)


def test_masked_fields_reach_no_row_count_or_filter(audited, tmp_path):
    rules = tmp_path / "rules"
    rules.write_text("[[mask]]\ntopics = ['red.topic-1']\nvalue = ['timestamp', 'severity', 'service']")
    with Web({"here": audited.site.root}, ConsoleOptions(masking=masking.read(str(rules)))) as web:
        log_in(web, "red/admin")
        for path in ("stream", "line?partition=0&offset=0"):
            page = web.get(f"{LOGS}/{path}").source
            assert "harmless" in page
            assert [text for text in ("s3cret", "critical", "2001-", "9811731") if text in page] == []
        for query in (
            "q=s3cret",
            "filter=value.service=='s3cret'",
            "severity=critical",
            "since=2001-01-01&until=2002-01-01",
        ):
            page = web.get(f"{LOGS}/stream?{query}").source
            assert "0 lines" in page
            assert "harmless" not in page


@pytest.mark.parametrize(("most", "query", "is_partial"), [(5, "", False), (4, "", True), (4, "after=0:1", True)])
def test_a_search_of_a_part_says_so(audited, most, query, is_partial):
    with Web({"here": audited.site.root}, ConsoleOptions(logs=LogLimits(records_max=most))) as web:
        log_in(web, "red/admin")
        assert ("only part of this topic" in web.get(f"{LOGS}/stream?{query}").source) == is_partial


def test_the_limits_on_searches_and_characters_apply(audited, monkeypatch):
    monkeypatch.setattr(sessions, "STREAMS_MAX", 0)
    with Web({"here": audited.site.root}, ConsoleOptions(shown_characters_max=4)) as web:
        log_in(web, "red/admin")
        assert "Too many searches" in web.get(f"{LOGS}/stream").source
        assert "harm Only the first 4 characters" in web.get(f"{LOGS}/line?partition=0&offset=0").text


def test_the_limits_on_lines_and_time_apply(audited):
    with Web({"here": audited.site.root}, ConsoleOptions(logs=LogLimits(lines_max=2))) as web:
        log_in(web, "red/admin")
        assert "2 of 5 lines" in web.get(f"{LOGS}/stream").source
        assert "not a number from 0 to 2" in web.get(f"{LOGS}?limit=3").text
    with Web({"here": audited.site.root}, ConsoleOptions(logs=LogLimits(timeout_s=0))) as web:
        log_in(web, "red/admin")
        assert "only part of this topic: 0 recent records" in web.get(f"{LOGS}/stream").source


@pytest.mark.parametrize(("query", "is_offered"), [("", False), ("?logs=1", True)])
def test_the_stream_of_records_names_the_logs_tab_only_on_request(audited, query, is_offered):
    with Web({"here": audited.site.root}) as web:
        log_in(web, "red/admin")
        assert ("event: logs" in web.get(f"/topics/topic-1/stream{query}").source) == is_offered
