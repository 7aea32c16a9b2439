"""Lists the output that a release's manual shows and that today's package rightly no longer prints.

An entry is allowed for a corrected wrong result and for a reworded message. Any other difference breaks a user's job,
and must be fixed in the package. An entry can change only the output that a page shows, never what it runs.
"""

from typing import NamedTuple


class Correction(NamedTuple):
    release: str  # its commit; the entry has no effect after the next release
    page: str  # such as "docs/sql/joins.md", or the source file of a docstring
    released_text: str
    todays_text: str
    reason: str


CORRECTIONS: list[Correction] = []
