"""Replaces repeated descriptions on a page by links to the first description."""

from __future__ import annotations

import re
from collections import Counter, defaultdict

MIN_WORDS = 12  # less text is quicker to read again than to look up
COMMON_USES = 5  # an argument with this many identical descriptions is described at the top of its page
_ARGUMENTS = re.compile(r"^\*\*Arguments:\*\*\n\n((?:- .*\n)+)\n", re.MULTILINE)
_HEADING = re.compile(r"^##+ (.+)", re.MULTILINE)
_LIST = re.compile(r"^- `[^`]+`(?: \(.*\))?: .*(?:\n(?:- `|  ).*)*", re.MULTILINE)


def link(heading: str) -> str:
    """Return a link to a section of the same page."""
    return f"[{heading}](#{_anchor(heading)})"


def with_common_arguments(sections: str) -> str:
    """Move the most common descriptions of arguments from the sections into one list before them."""
    counts = Counter(entry for block in _ARGUMENTS.findall(sections) for entry in block.splitlines())
    # A name can have only one common description, so the most frequent one replaces the others.
    by_name = {_name(entry): entry for entry, count in reversed(counts.most_common()) if count >= COMMON_USES}
    if not (common := sorted(by_name.values())):
        return sections

    def remaining(block: re.Match[str]) -> str:
        entries = "\n".join(entry for entry in block[1].splitlines() if entry not in common)
        return f"**Arguments:**\n\n{entries}\n\n" if entries else ""

    rule = "These descriptions apply wherever a section does not describe the argument."
    return "\n\n".join(["## Common arguments", rule, "\n".join(common), _ARGUMENTS.sub(remaining, sections)])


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
                names = ", ".join(map(_name, repeats))
                entries = [*(entry for entry in entries if entry not in repeats), f"- {names}: see {link(first)}."]
        return "\n".join(_merged(entries))


def _name(entry: str) -> str:
    """Return the name that a list entry describes. An option is named without its value."""
    name = entry.split("`")[1]
    return f"`{re.sub(r' [^-/].*', '', name) if name.startswith('-') else name}`"


def _merged(entries: list[str]) -> list[str]:
    """Combine the entries of one list that differ only in their names."""
    names = defaultdict[str, list[str]](list)
    for entry in entries:
        _, name, description = entry.split("`", 2)
        names[description].append(f"`{name}`")
    return [f"- {', '.join(group)}{description}" for description, group in names.items()]


def _anchor(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
