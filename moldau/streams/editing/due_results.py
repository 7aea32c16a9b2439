"""Finds the stream time up to which a stopped program has written its stream outputs.

Later results are called due: when the program stopped, they were still in internal topics or in open windows. A rebuild
must write the due results without repeating the earlier ones.

The main evidence is each task's committed frontier: the stream time before which the task has written all results.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from moldau.streams.dsl.timed_steps import revisions_of
from moldau.streams.dsl.topology import ANY_TOPIC, OperatorNode, Step
from moldau.streams.dsl.windows import FixedWindow, Session
from moldau.streams.editing.differences import Comparison
from moldau.streams.editing.expired_windows import last_result
from moldau.streams.editing.replay_results import final_results
from moldau.streams.editing.scope import RebuildScope
from moldau.streams.editing.storage import ProgramStorage, whole_topic
from moldau.streams.engine.frontiers import Frontier, frontier_key, grouping_of, has_overtaken
from moldau.streams.state.time_progress import UNKNOWN


def is_settled(comparison: Comparison) -> bool:
    """Return whether the stopped program has no unread repartitioned records and no unfinished rebuild."""
    topics = [topic for topic in comparison.stored.topics if topic.endswith("-repartition")]
    return comparison.stored.unfinished is None and not comparison.has_unread_records(topics)


def due_since(topic: str, comparison: Comparison, storage: ProgramStorage, *, settled: bool) -> int | None:
    """Return the stream time from which an output may lack results, or None if it is complete.

    The time comes from the tasks' frontiers. A frontier is the stream time before which a task has written all results.
    """
    stored = comparison.stored
    graph = comparison.graph
    if topic in comparison.unfilled_streams:
        return UNKNOWN
    if stored.unfinished is not None and topic in stored.unfinished.since:
        return stored.unfinished.since[topic]
    if topic not in stored.outputs:
        return _newest_result(topic, storage)
    leading = graph.before(graph.stream_sinks(topic))
    # Windows and outer joins wait for time to pass, so they may have pending results even when all records are
    # processed.
    is_prompt = settled and not any(step.is_updating and step.has_event_time for step in leading)
    # If the steps and the order of their records are unchanged, records at exactly the frontier's time are still
    # buffered after the replay, and are written later. The rebuild then only has to write the results after that time.
    is_unchanged = stored.outputs[topic].stages == comparison.current.outputs[topic].stages
    is_repeatable = not has_overtaken(task.frontiers for task in comparison.progress.values())
    passes_frontier = is_prompt and is_unchanged and is_repeatable
    # A shorter session gap can split open sessions into sessions that end before the frontier.
    had_sessions = any(not stage.shape or "session(" in stage.shape for stage in stored.stages.values())
    is_divided = had_sessions and any(_has_other_sessions(step, comparison) for step in leading)
    times = [_newest_result(topic, storage)] if is_divided else []
    # A smaller window size can also split open windows. Use the frontier of the resized step itself, not only the
    # frontiers of the steps that write the output.
    known = [step for step in leading if step.has_event_time and grouping_of(step) and step.label in stored.stages]
    resized = [
        step.label for step in known if stored.stages[step.label].shape != comparison.current.stages[step.label].shape
    ]
    for name in [*stored.outputs[topic].writers, *resized]:
        if not name or (is_prompt and name in graph.plan.joins and _follows_joins_only(name, comparison)):
            continue
        frontiers = _frontiers([name], comparison)
        if is_prompt and frontiers and all(frontier.ended for frontier in frontiers):
            continue
        time = min((task.time for task in frontiers if not (task.idle and task.time == UNKNOWN)), default=UNKNOWN)
        # Idleness advances a frontier with the clock, so records that wait in an internal topic can be earlier than it.
        if any(task.idle for task in frontiers) and not (settled or is_settled(comparison)):
            time = min(time, max(task.written for task in frontiers))
        times.append(_newest_result(topic, storage) if time == UNKNOWN else time + passes_frontier)
    return min(times, default=None)


def written_times(topics: Collection[str], comparison: Comparison, storage: ProgramStorage) -> dict[Step, int]:
    """Return the stream time up to which each step had emitted its results before the rebuild.

    The time is exclusive. Only steps that lead to the given output topics are included.

    After a rebuild has replayed the input, a step may still hold back results that the old version has already written.
    For example, its grace period may now be longer, or its inputs may never have become idle. The returned times keep
    the step from writing such results a second time.
    """
    graph = comparison.graph
    stored = comparison.stored
    times = dict[Step, int]()
    for topic in (topic for topic in topics if any(stored.outputs[topic].writers)):
        sinks = graph.stream_sinks(topic)
        for step in graph.before(sinks).intersection(graph.stages) - _around_final_results(comparison):
            names = [step.label] if step.label in stored.stages else stored.outputs[topic].writers
            # Ignore the tasks' committed progress after an interrupted rebuild, which may have deleted some of it.
            frontiers = [] if stored.unfinished else _frontiers(names, comparison)
            time = max((frontier.written for frontier in frontiers), default=UNKNOWN)
            closes_in_order = step.what.closes_in_order if isinstance(step.what, OperatorNode) else grouping_of(step)
            if time == UNKNOWN and closes_in_order and set(map(graph.task_root, sinks)) == {step}:
                time = _newest_result(topic, storage) + 1
            if time > times.get(step, 0) and not _has_other_sessions(step, comparison):
                times[step] = time
    return times


def inexact_results(topic: str, comparison: Comparison, scope: RebuildScope) -> Iterator[str]:
    """Yield warnings about how an output's results after a rebuild may conflict with its earlier results."""
    graph = comparison.graph
    are_kept = topic not in scope.revised
    for step in sorted(scope.replaced & graph.before(graph.stream_sinks(topic)), key=lambda step: step.number):
        if isinstance(step.what, OperatorNode) and step.what.has_user_state and step in comparison.stages:
            yield f"if {step.label} now emits later or sooner, results near the restart may be repeated or missing"
        if step.is_updating and step.has_event_time and step in _around_final_results(comparison):
            yield f"the latest results of {step.label} may be repeated, if it waits longer than the old version did"
        if (group := grouping_of(step)) is None or group.window is None:
            continue
        if are_kept and _has_other_sessions(step, comparison):
            yield f"the open sessions of {step.label} may be missing, or may overlap sessions already written"
        elif are_kept and _has_other_windows(step, comparison):
            yield (
                f"the new windows of {step.label} may overlap the windows already written, so records may count "
                "twice. For consistent results, write to a new topic and rebuild"
            )
        if group.early_ms is not None:
            yield f"the early results of {step.label} stay, even for windows and groups that no longer exist"


def reopened_until(topic: str, newest: int, comparison: Comparison) -> int:
    """Return the highest timestamp of a result whose window can start like that of one up to the time `newest`.

    A later result of an unchanged aggregation belongs to a later window. A ranking has the times of its rows.
    """
    graph = comparison.graph
    for step in sorted(graph.before(graph.sinks[topic]), key=lambda step: step.number):
        revisions = revisions_of(step)
        if revisions is None or (grouping_of(step) and not _has_other_windows(step, comparison)):
            continue
        if isinstance(revisions.window, FixedWindow):
            newest = last_result(revisions.window, newest)
        elif isinstance(revisions.window, Session):
            newest += revisions.window.gap_ms
    return newest


def _frontiers(names: Collection[str], comparison: Comparison) -> list[Frontier]:
    """Return the committed time progress (`Frontier`) of each task of the named steps."""
    keys = [frontier_key(comparison.stored.stored_name(name)) for name in names]
    return [task.frontiers[key] for task in comparison.progress.values() for key in keys if key in task.frontiers]


def _around_final_results(comparison: Comparison) -> set[Step]:
    """Return all steps upstream and downstream of an operator that emits only final results.

    These steps must not close windows early. Otherwise a later record could change a result that was emitted as final,
    which stops the program.
    """
    finals = [stage.step for stage in comparison.graph.plan.operators.values() if stage.what.emits_final_results]
    return comparison.graph.before(finals) | comparison.graph.after(finals)


def _has_other_windows(step: Step, comparison: Comparison) -> bool:
    """Return whether a step's window definition differs from the stored one."""
    group = grouping_of(step)
    old = comparison.stored.stages.get(step.label)
    # A step that is not in the manifest may have been renamed, so compare it with all stored steps. Skip empty shapes,
    # which mean that the definition is unknown.
    shapes = [stage.shape for stage in ([old] if old else comparison.stored.stages.values()) if stage.shape]
    return group is not None and bool(shapes) and not any(repr(group.window) in shape for shape in shapes)


def _has_other_sessions(step: Step, comparison: Comparison) -> bool:
    """Return whether a step has session windows that are new or differ from the stored ones."""
    group = grouping_of(step)
    old = comparison.stored.stages.get(step.label)
    if group is None or not isinstance(group.window, Session):
        return False
    return old is None or repr(group.window) not in old.shape


def _follows_joins_only(name: str, comparison: Comparison) -> bool:
    """Return whether all stateful steps before this join are table joins too. If so, none of them delays records."""
    graph = comparison.graph
    joins = comparison.graph.plan.joins
    return all(step.label in joins for step in graph.before([joins[name].step]).intersection(graph.stages))


def _newest_result(topic: str, storage: ProgramStorage) -> int:
    """Return the highest timestamp of the final results in an output topic.

    It serves as an estimate if no task has committed its time progress, as for a new output or after an upgrade.
    """
    topics = storage.routed_topics() if topic == ANY_TOPIC else {topic}
    storage.require_rights([name for name in topics if any(storage.extent(name).partitions)], ())
    chunks = (chunk for name in topics for chunk in storage.read(whole_topic(storage, name), transactional=True))
    return max((time for chunk in chunks for _, _, time, _ in final_results(chunk)), default=UNKNOWN)
