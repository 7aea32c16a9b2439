"""What `moldau streams diff` shows."""

from __future__ import annotations

from typing import NamedTuple

from moldau.streams.editing.differences import EDITED_STREAM, Comparison, Severity
from moldau.streams.editing.errors import KEEP_STATE, REBUILD, HistoryMissing
from moldau.streams.editing.history import find_history
from moldau.streams.editing.rebuild import Rebuild
from moldau.streams.editing.storage import ProgramStorage


class EditReport(NamedTuple):
    """Each row has a step or an output, what `--rebuild` does to it, and why."""

    rows: list[tuple[str, str, str]]
    notes: list[str]


def edit_report(comparison: Comparison, storage: ProgramStorage) -> EditReport:
    """Changes nothing."""
    graph, scope, missing = comparison.graph, Rebuild(comparison, storage, Severity.UNKNOWN).scope, []
    if 0 < len(comparison.at_least(Severity.MEANING)) < len(comparison.at_least(Severity.UNKNOWN)):
        try:
            find_history(comparison, scope, storage)
        except HistoryMissing as error:
            scope = Rebuild(comparison, storage, Severity.MEANING).scope
            missing = [f"Only what stops the program is rebuilt, because {error.reason}."]
    feeding = graph.before(comparison.stages)
    rows = []
    for step in graph.stages:
        if step in comparison.stages:
            rows.append((step.label, "rebuild" if step in scope.replaced else "keep", comparison.stages[step].reason))
        elif step in scope.replaced:
            why = "a changed step needs its earlier results" if step in feeding else "it depends on a rebuilt step"
            rows.append((step.label, "rebuild", why))
        elif step.label in comparison.stored.stages:
            rows.append((step.label, "keep", "the rebuild starts from its rows" if step in scope.seeds else ""))
        else:
            rows.append((step.label, "create", ""))
    rows += [
        (name, "unused", "it was removed") for name in comparison.stored.stages if name not in comparison.current.stages
    ]
    rows += [(f"output {topic}", "correct", "it gets the rows that differ") for topic in sorted(scope.table_outputs)]
    rows += [(f"output {topic}", "keep", EDITED_STREAM) for topic in comparison.edited_streams]
    for topic in sorted(scope.stream_outputs.difference(comparison.edited_streams)):
        is_known = topic in comparison.stored.outputs and topic not in comparison.unfilled_streams
        rows.append((f"output {topic}", *(("keep", "its results stay") if is_known else ("fill", "it is new"))))
    rows += [(f"output {topic}", "unused", "it keeps its rows") for topic in comparison.removed_outputs]
    if not comparison.at_least(Severity.UNKNOWN):
        return EditReport(rows, ["The program starts as it is."])
    notes = ["Without a rebuild, the program starts, and changes apply from then on."]
    if not comparison.at_least(Severity.FORWARD):
        notes = ["Edits cannot be detected yet. Without a rebuild, the program starts and trusts its state."]
    elif comparison.at_least(Severity.UNUSABLE):
        notes = ["The program does not start without a rebuild."]
    elif comparison.at_least(Severity.MEANING):
        notes = [f"The program does not start. If the change kept the meaning: {KEEP_STATE}"]
    try:
        history = find_history(comparison, scope, storage)
    except HistoryMissing as error:
        return EditReport(rows, [*notes, f"A rebuild is not possible, because {error.reason}."])
    offsets = sum(len(each) for ranges in (history.tables, history.streams) for each in ranges.values())
    return EditReport(rows, [*notes, *missing, f"A rebuild reads {offsets:,} offsets of the input topics: {REBUILD}"])
