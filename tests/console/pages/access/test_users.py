"""SCRAM users."""

from __future__ import annotations

import re

import pytest

from tests.console.pages.conftest import Full


def test_a_user_is_created_changed_and_deleted(full: Full) -> None:
    form = {"name": "alice", "password": "", "mechanism": "SCRAM-SHA-512"}
    made = full.web.post("/users", form)
    assert re.search(r"The password is [\w-]{24} and is shown only once\.", made.text)
    again = full.web.post("/users", {**form, "password": "typed", "mechanism": "SCRAM-SHA-256"})
    assert "typed" not in again.source
    assert "alice SCRAM-SHA-256 8 192 iterations SCRAM-SHA-512" in again.text
    assert "cannot log in" in full.web.post("/users/delete", {"name": "alice"}).text
    assert "alice" not in full.web.get("/users").text
    assert full.web.post("/users/delete", {"name": "alice"}).status == 404


@pytest.mark.slow
def test_a_user_needs_a_name_and_a_scram_mechanism(full: Full) -> None:
    assert "needs a name" in full.web.post("/users", {"name": " ", "mechanism": "SCRAM-SHA-512"}).text
    assert "Choose one of" in full.web.post("/users", {"name": "bob", "mechanism": "PLAIN"}).text
