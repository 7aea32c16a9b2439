"""Replaces repeated descriptions on a page by links to the first description."""

from __future__ import annotations

import re
from collections import defaultdict

MIN_WORDS = 12  # less text is quicker to read again than to look up
_HEADING = re.compile(r"^##+ (.+)", re.MULTILINE)
_LIST = re.compile(r"^- `[^`]+`(?: \(.*\))?: .*(?:\n(?:- `|  ).*)*", re.MULTILINE)


def link(heading: str) -> str:
    """Return a link to a section of the same page."""
    return f"[{heading}](#{_anchor(heading)})"


class Repeats:
    """Remembers the section of a page that first describes each argument, exception, option or setting."""

    def __init__(self) -> None:
        self._first_sections: dict[str, str] = {}

    def linked(self, text: str, preceding_text: str) -> str:
        """Return generated text with links in place of the list entries that an earlier section has."""
        return _LIST.sub(lambda block: self._list(block[0], preceding_text + text[: block.start()]), text)

    def _list(self, block: str, preceding_text: str) -> str:
        *earlier_sections, section = "", *_HEADING.findall(preceding_text)
        # GitHub and the site number duplicate anchors differently, so no link to a duplicate works in both.
        is_linkable = section and _anchor(section) not in map(_anchor, earlier_sections)
        entries, repeated = re.split(r"\n(?=- )", block), defaultdict[str, list[str]](list)
        for entry in entries:
            if (first := self._first_sections.get(entry, section)) != section:
                repeated[first].append(entry)
            elif is_linkable:
                self._first_sections[entry] = section
        for first, repeats in repeated.items():
            if len(" ".join(repeats).split()) >= MIN_WORDS:
                names = ", ".join(f"`{entry.split('`')[1]}`" for entry in repeats)
                entries = [*(entry for entry in entries if entry not in repeats), f"- {names}: see {link(first)}."]
        return "\n".join(entries)


def _anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
