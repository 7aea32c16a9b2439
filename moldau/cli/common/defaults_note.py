"""Words the line with which `moldau up` and `moldau doctor` mention the newest set of defaults."""

from __future__ import annotations

from moldau.core.base.defaults import NEWEST, SETS, SETTING, VARIABLE


def no_set_note(*, has_file: bool) -> str:
    """Return the note for a project that chooses no set. `has_file` says whether it has a platform file."""
    choice = f'{SETTING} = "{NEWEST}"' if has_file else f"{VARIABLE}={NEWEST}"
    return f"note: the defaults of {SETS[0]} apply; `moldau defaults` shows what {choice} would improve"
