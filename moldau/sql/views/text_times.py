"""Compares a view's text column with a constant time that is written in another form.

As text, `2026-03-02T09:00:00Z` comes after `2026-03-02 12:00`, because `T` sorts after a space. Such values are
therefore compared as times, as they are over a topic. All other values are still compared as text.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from copy import deepcopy

from moldau.sql.syntax import Node, call, replace

TIME_TEXT = re.compile(r"\d{4}-\d\d-\d\d[T ]\d[\d:.+Z-]+")
# Matches the lower-case SQL after a column that may be compared with a time, as a literal or as a range's parameter.
TIME_COMPARISON = (
    r"(,[^()]*\))?[)\s]*"  # the end of a call, such as max(sent)
    r"(not\s+)?(([<>=!]+|between|in\s*\()\s*'\d{4}-\d\d-\d\d[t ]|([<>]=?|between)\s*[?$])"
)
# The eleventh character separates the date from the time of day.
TIME_MACROS = """
CREATE TEMP MACRO IF NOT EXISTS moldau_as_time(item) AS TRY_CAST(item::VARCHAR AS TIMESTAMPTZ);
CREATE TEMP MACRO IF NOT EXISTS moldau_time_or_text(item, model, as_times, as_texts) AS
    coalesce(if(item[11] <> (model::VARCHAR)[11], as_times, NULL), as_texts);
"""


def compare_as_times(comparison: Node, operands: Sequence[Node]) -> None:
    """Rewrite a comparison in place. Its first operand is a text, and the others are constant times."""
    text, model, as_texts = deepcopy((operands[0], operands[1], comparison))
    for operand in operands:
        replace(operand, call("moldau_as_time", dict(operand)))
    unnamed = {"alias": ""}
    replace(comparison, call("moldau_time_or_text", text, model, comparison | unnamed, as_texts | unnamed))
