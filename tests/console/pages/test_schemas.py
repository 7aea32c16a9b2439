"""Schemas: versions, differences, checks, and what changes them."""

from __future__ import annotations

import html

import pytest

from tests.console.pages.conftest import Full
from tests.support.console.full_stack import LARGER, ORDER

OTHER = ORDER.replace('"string"', '"int"')


def test_versions_are_listed_and_compared(full: Full) -> None:
    assert "orders-value" in full.web.get("/schemas?q=ORDERS").text
    page = full.web.get("/schemas/show?subject=orders-value&version=2&with=1")
    assert 'class="added">+      &#34;name&#34;: &#34;n&#34;' in page.source
    assert full.web.get("/schemas/show?subject=nothing").status in (400, 404)


def test_a_schema_is_checked_before_it_is_registered(full: Full) -> None:
    form = {"subject": "orders-value", "kind": "AVRO", "text": OTHER}
    checked = full.web.post("/schemas", {**form, "action": "check"})
    assert 'Not compatible Field "id" changed from string to int, so consumers with the new schema' in checked.text
    assert "Rejected" in full.web.post("/schemas", {**form, "text": "{", "action": "register"}).text
    assert OTHER in html.unescape(checked.source)  # nobody types it again
    assert "Not compatible" in full.web.post("/schemas", {**form, "action": "register"}).text
    assert "Compatible" in full.web.post("/schemas", {**form, "text": LARGER, "action": "check"}).text


@pytest.mark.slow
def test_a_subject_is_registered_configured_and_deleted(full: Full) -> None:
    done = full.web.post("/schemas", {"subject": "new-value", "kind": "AVRO", "text": ORDER, "references": ""})
    assert "The schema was registered for new-value with id " in done.text
    assert (
        "The compatibility level is NONE."
        in full.web.post("/schemas/level", {"subject": "new-value", "level": "NONE"}).text
    )
    assert "was registered" in full.web.post("/schemas", {"subject": "new-value", "kind": "AVRO", "text": OTHER}).text
    assert (
        "Version 1 of new-value was deleted."
        in full.web.post("/schemas/delete", {"subject": "new-value", "version": "1"}).text
    )
    assert "new-value was deleted." in full.web.post("/schemas/delete", {"subject": "new-value"}).text
    assert "new-value" not in full.web.get("/schemas").text


def test_an_invalid_schema_is_rejected_and_escaped(full: Full) -> None:
    for text in ("", "{", "<script>"):
        refused = full.web.post("/schemas", {"subject": "bad", "kind": "AVRO", "text": text})
        assert refused.status in (400, 422)
        assert "<script>" not in refused.source
