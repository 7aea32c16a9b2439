"""Tables, sorted and cut as the address says."""

from __future__ import annotations

from moldau.console.rendering.tables import paginate

ROWS = [{"name": name, "size": size} for name, size in (("b", 2), ("a", None), ("c", 3))]


def names(query: dict[str, str], size: int = 10) -> str:
    return "".join(row["name"] for row in paginate(ROWS, query, "name", ("name", "size"), size).rows)


def test_rows_are_sorted_and_paged() -> None:
    assert names({}) == "abc"
    assert names({"sort": "-name"}) == "cba"
    assert names({"sort": "size"}) == "bca"
    assert names({"sort": "-size"}) == "cba"
    assert names({"page": "2"}, 2) == "c"


def test_invalid_sort_and_page_parameters_fall_back_to_valid_ones() -> None:
    assert names({"sort": "--name", "page": "-1"}) == "abc"
    assert names({"page": "999999999999999"}, 2) == "ab"
    page = paginate([], {"page": "7"}, "name", ("name",))
    assert (page.number, page.last, page.total, page.until) == (1, 1, 0, 0)
