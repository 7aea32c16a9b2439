"""Each kind of setting with a regular expression has Java's syntax."""

from __future__ import annotations

import pytest

from moldau.connect.cdc.names import Patterns
from moldau.connect.runtime.source.topic_creation import parse_groups
from moldau.connect.sql.source.selection import patterns
from moldau.connect.transforms.java.regex import Rewriter

PATTERN = r"\Qdb.\E(?<table>[a-z&&[^x]]+)"


@pytest.mark.parametrize(("name", "matches"), [("db.orders", True), ("db.taxes", False)])
def test_lists_and_routers_agree(name: str, matches: bool) -> None:
    assert Patterns(f"other,{PATTERN}").match(name.upper()) is matches
    assert bool(patterns([PATTERN])[0].fullmatch(name)) is matches
    assert parse_groups({"groups": "g", "g.include": PATTERN})[0].matches(name) is matches
    router = Rewriter(("regex", PATTERN), ("replacement", r"${table}\$$12"), 1000)
    assert router.rewrite(name) == ("orders$orders2" if matches else None)


def test_a_list_of_columns_covers_unicode_unless_it_asks_for_ascii() -> None:
    assert Patterns(r"KÄUFER\.\w+").match("käufer.straße")
    assert not Patterns(r"(?-U)\w+").match("straße")
