"""The topics a program needs, and how it is described."""

from __future__ import annotations

from datetime import timedelta

import msgspec

from moldau.streams import App, col, count


class View(msgspec.Struct):
    page: str


def test_a_plan_lists_its_topics_and_describes_its_steps() -> None:
    app = App("pages")
    views = app.stream("views", value=View).filter(col("page") != "/")
    views.group_by("page").aggregate("by-page", n=count()).to("counts")
    views.group_by_key().aggregate("by-key", n=count())
    plan = app.plan()
    assert plan.inputs == ["views", "pages-by-page-repartition"]
    assert plan.tables["by-key"].changelog == "pages-by-key-changelog"
    assert plan.tables["by-key"].repartition == ""
    assert plan.describe().splitlines() == [
        "pages:",
        "  read views",
        "    filter (page != '/')",
        "      aggregate by-page: n=count() by page",
        "        (in memory, or between processes through pages-by-page-repartition)",
        "        (state in pages-by-page-changelog)",
        "        write counts",
        "      aggregate by-key: n=count() by key",
        "        (state in pages-by-key-changelog)",
    ]


def test_a_plan_describes_deduplication_and_async_calls() -> None:
    async def fetched(view: View) -> View:
        return view

    app = App("pages")
    app.stream("views", value=View).deduplicate("page", within=timedelta(seconds=1)).map(fetched).to("out")
    description = app.plan().describe()
    assert "within 1000 ms" in description
    assert "fetched: async" in description
