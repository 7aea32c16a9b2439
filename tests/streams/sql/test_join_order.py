"""Joins follow the equalities of a query, and a remaining cross product gets a warning."""

from itertools import permutations

import pytest

from tests.support.sql_views import check_query, view_app

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error:.*is a cross product")]

EITHER = "(item = id AND price > 1) OR (stock = 0 AND id = item)"


@pytest.mark.parametrize("tables", list(permutations(["bids", "items", "sellers"])))
def test_no_order_of_from_gives_a_cross_product(tables):
    plan = view_app(f"SELECT seq FROM {', '.join(tables)} WHERE item = id AND seller = name").plan()
    assert "rows on 0" not in plan.describe()
    assert bool(plan.reordered_queries) == (tables[-1] == "items")


@pytest.mark.external
@pytest.mark.parametrize(
    "rest",
    [
        f"bids, items WHERE {EITHER}",
        f"bids FULL JOIN items ON {EITHER}",
        f"bids WHERE NOT EXISTS (FROM items WHERE {EITHER})",
        f"sellers, bids, items WHERE seller = name AND ({EITHER}) AND rating <> price",
        "bids, sellers LEFT JOIN asks ON amount = rating, items WHERE bids.item = id AND seller = name",
        "(FROM bids, sellers) bids, items WHERE item = id AND seller = name",
        "bids, (SELECT max(stock) AS most FROM items) WHERE price > most",
    ],
)
def test_a_join_without_a_warning_equals_duckdb(rest):
    assert check_query(f"SELECT bids.seq FROM {rest}")


def test_a_condition_on_the_clock_does_not_prevent_reordering():
    query = "SELECT seq FROM bids, sellers, items WHERE item = id AND seller = name AND placed > now()"
    assert view_app(query).plan().reordered_queries


def test_an_equality_in_only_one_branch_leaves_a_cross_product():
    with pytest.warns(UserWarning, match="line 5, column .*: this join is a cross product"):
        view_app("SELECT id FROM items, sellers WHERE seller = name OR stock = rating")


def test_a_join_within_an_interval_keeps_its_sides():
    near = "a.placed BETWEEN b.placed AND b.placed + INTERVAL 1 MINUTE"
    query = f"SELECT id FROM bids b, asks a, items WHERE {near} AND b.item = id AND amount = stock"
    assert not view_app(query).plan().reordered_queries
