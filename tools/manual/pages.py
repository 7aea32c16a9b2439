"""Which pages belong to the manual, and which parts of them are generated."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
# The product prints these pages whole, and its tests compare them.
PRINTED_PAGES = (DOCS / "reference" / "config.md",)
# A directive and its text. A new directive has no text and no end mark yet.
GENERATED = re.compile(
    r"^<!-- generated: (?P<directive>.+?) -->\n(?:(?:(?!<!-- generated: ).*\n)*?<!-- end -->\n)?", re.MULTILINE
)


def manual_pages() -> list[Path]:
    """Return the pages for users that have written text."""
    pages = sorted(DOCS.rglob("*.md"))
    return [page for page in pages if not page.is_relative_to(DOCS / "internals") and page not in PRINTED_PAGES]


def written_text(page: Path) -> str:
    """Return a page without its generated text. The other lines keep their numbers."""
    return GENERATED.sub(lambda block: "\n" * block[0].count("\n"), page.read_text(encoding="utf-8"))
