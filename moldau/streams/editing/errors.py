"""The errors of an edited program. Whoever runs the program replaces the commands in them with complete ones."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.errors import MoldauError
from moldau.streams.errors import StateMismatch

REBUILD = "moldau streams run PACKAGE:APP --rebuild"
KEEP_STATE = "moldau streams run PACKAGE:APP --keep-state"
RESET = "moldau streams reset PACKAGE:APP"


class ProgramChanged(StateMismatch):
    """`reasons` are by step or output."""

    def __init__(self, app: str, reasons: Mapping[str, str], *, may_keep: bool) -> None:
        names_by_reason: dict[str, list[str]] = {}
        for name, reason in reasons.items():
            names_by_reason.setdefault(reason, []).append(name)
        text = "; ".join(f"{', '.join(names)}: {reason}" for reason, names in names_by_reason.items())
        # The rebuild comes first, because keeping the state after a real change leaves wrong results.
        keep = f". Only if the change kept the meaning, or new steps may start empty, use `{KEEP_STATE}`" * may_keep
        MoldauError.__init__(
            self, f"the stored state of {app} does not fit the program: {text}. Compute it again with `{REBUILD}`{keep}"
        )


class HistoryMissing(StateMismatch):
    """A rebuild cannot give the right result."""

    def __init__(self, reason: str) -> None:
        self.reason = reason
        MoldauError.__init__(
            self,
            f"cannot rebuild, because {reason}. Nothing was changed. To go on with the stored state, use "
            f"`{KEEP_STATE}`; a step whose state has another layout then needs a new name, and starts empty. To delete "
            f"all state and process what the topics still hold, use `{RESET}`. If an input is a captured table, then "
            "have its connector send all rows again, with a snapshot signal. To compute only a new step or view from "
            "what the topics still hold, give it a program or SQL file of its own",
        )


class InputRecreated(StateMismatch):
    """State can be neither kept nor rebuilt."""

    def __init__(self, step: str, topic: str) -> None:
        MoldauError.__init__(
            self,
            f"step {step!r} was computed from topic {topic}, which was deleted and created again. Its state can be "
            f"neither kept nor rebuilt. Delete all state with `{RESET}`, and start again. The output topics keep "
            "their old rows, unless you delete them too",
        )


class OffsetsLost(StateMismatch):
    """The program has state, but its group has no offsets."""

    def __init__(self, app: str) -> None:
        MoldauError.__init__(
            self,
            f"group {app} has lost its offsets, which expire after offsets.retention.minutes without a running "
            f"process. The stored state would count old records again. Start from the beginning with `{RESET}`, "
            f"or, if the inputs hold only new records, go on with `{KEEP_STATE}`",
        )


class RebuildInterrupted(Exception):
    """A stop was requested."""


def with_commands(text: str, commands: Mapping[str, str]) -> str:
    """Replace REBUILD, KEEP_STATE and RESET in a message."""
    for general, complete in commands.items():
        text = text.replace(general, complete)
    return text
