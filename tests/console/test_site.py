"""Templates and URLs escape what users write."""

from __future__ import annotations

from moldau.console.site import ConsoleOptions, Site, address


def test_markup_in_a_message_is_escaped() -> None:
    site = Site([], ConsoleOptions(root="/k"))
    page = site.render("error.html", status=400, message="<script>alert(1)</script>", target=None)
    assert "<script>alert" not in page
    assert site.asset("console.css").startswith("/k/static/console.css?")
    site.close()


def test_path_segments_and_query_values_are_escaped() -> None:
    assert (
        address("/x", ("c", "a/b?#%"), {"q": "&=", "none": None, "from_": "1"}) == "/x/c/a%2Fb%3F%23%25?q=%26%3D&from=1"
    )
