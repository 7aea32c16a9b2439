"""Tells the operator which subjects a tenant does not get from its mirror, and how to add them."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Sequence

from moldau.core.base.errors import some_of
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import MirrorConfig, MirrorProblem
from moldau.core.services.mirror.schemas.selection import SelectedSchemas

_LISTED_SUBJECTS = 20  # in each message


def selection_problems(mirror: str, config: MirrorConfig, selected: SelectedSchemas) -> Iterator[MirrorProblem]:
    """Yield a problem if records use schemas that the tenant lacks, and notes about the other unselected subjects.

    The problem blocks a promotion, because no mirror can add schemas to a tenant afterwards. Keys cause only a
    note without a ready command, because ordinary binary keys would make it add the subjects of other teams.
    """
    needed = selected.needed
    if needed:
        yield MirrorProblem(
            f"records use schemas that tenant {config.tenant} does not get; a note in `moldau mirror status {mirror}` "
            f"says how to add them: {some_of(needed, _LISTED_SUBJECTS)}",
            code=ProblemCode.UNSELECTED_SCHEMAS,
        )
        # The command has a note of its own, because other commands shorten a long problem.
        yield MirrorProblem(
            "check that the team may read each of these subjects, because binary values can look like any schema id. "
            f"Then run `{_adding_command(mirror, config, needed)}`. If you leave one out, also set schemas.scan=false",
            is_note=True,
        )
    if selected.suspected:
        yield MirrorProblem(
            f"some keys look as if they use schemas that tenant {config.tenant} does not get. Ignore this for binary "
            "keys, such as windowed ones. If a registry's serializer wrote the keys, add their subjects to "
            f"schemas.subjects before the promotion: {some_of(selected.suspected, _LISTED_SUBJECTS)}",
            is_note=True,
        )
    if selected.kept:
        yield MirrorProblem(
            "these subjects are not selected, so they stay only because records use them, and get no new versions: "
            f"{some_of(selected.kept, _LISTED_SUBJECTS)}. "
            f"If the team may read them, run `{_adding_command(mirror, config, selected.kept)}`. "
            "To remove all that are not selected, set schemas.scan=false",
            is_note=True,
        )
    listed = {*needed, *selected.suspected, *selected.kept}
    if others := [name for name in selected.withheld if name not in listed]:
        yield MirrorProblem(
            f"tenant {config.tenant} does not get these subjects; add any that it needs, also for topics that move "
            f"later, before the promotion with `moldau mirror alter {mirror} --set schemas.subjects=REGEX`: "
            f"{some_of(others, _LISTED_SUBJECTS)}",
            is_note=True,
        )


def _adding_command(mirror: str, config: MirrorConfig, names: Sequence[str]) -> str:
    """Return the command that selects the listed subjects, in addition to those of the present setting."""
    pattern = "|".join(filter(None, [config.subjects, *map(re.escape, names[:_LISTED_SUBJECTS])]))
    return f"moldau mirror alter {mirror} --set {shlex.quote(f'schemas.subjects={pattern}')}"
