"""Finds where the stopped program's stream outputs end. Its later results were still on their way, or still open."""

from __future__ import annotations

from collections.abc import Collection

from moldau.streams.dsl.over.step import OverNode
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.windows import FixedWindow, Session
from moldau.streams.editing.differences import Comparison
from moldau.streams.editing.program_graph import ANY_TOPIC
from moldau.streams.editing.replay_results import final_results
from moldau.streams.editing.storage import ProgramStorage, whole_topic
from moldau.streams.engine.frontiers import frontier_key, grouping_of
from moldau.streams.engine.stream_time import UNKNOWN


def is_settled(comparison: Comparison) -> bool:
    """Whether no record is on its way between the tasks of the stopped program."""
    topics = [topic for topic in comparison.stored.topics if topic.endswith("-repartition")]
    return comparison.stored.unfinished is None and not comparison.has_unread_records(topics)


def due_since(topic: str, comparison: Comparison, storage: ProgramStorage, *, settled: bool) -> int | None:
    """The stream time from which an output may lack results; None if it lacks none."""
    stored, graph = comparison.stored, comparison.graph
    if topic in comparison.unfilled_streams:
        return UNKNOWN
    if stored.unfinished is not None and topic in stored.unfinished.since:
        return stored.unfinished.since[topic]
    if topic not in stored.outputs:
        return _newest_result(topic, storage)
    leading = graph.before(graph.stream_sinks(topic))
    # Windows and outer joins wait for time to pass, so they owe results even when all records are processed.
    is_prompt = settled and not any(step.is_updating and step.has_event_time for step in leading)
    # Records at the frontier itself wait in the replay as they did before, but only in the same steps.
    passes_frontier = is_prompt and stored.outputs[topic].stages == comparison.current.outputs[topic].stages
    # A shorter gap divides the open sessions, which began before the frontier.
    times = [_newest_result(topic, storage)] if any(_has_other_sessions(step, comparison) for step in leading) else []
    # So do smaller windows, whose frontier the steps after them do not have.
    known = [step for step in leading if step.has_event_time and grouping_of(step) and step.label in stored.stages]
    resized = [
        step.label for step in known if stored.stages[step.label].shape != comparison.current.stages[step.label].shape
    ]
    for name in [*stored.outputs[topic].writers, *resized]:
        if not name or (is_prompt and name in graph.plan.joins and _follows_joins_only(name, comparison)):
            continue
        key = frontier_key(stored.stored_name(name))
        frontiers = [each.frontiers[key] for each in comparison.progress.values() if key in each.frontiers]
        if is_prompt and frontiers and all(each.ended for each in frontiers):
            continue
        time = min((each.time for each in frontiers if not (each.idle and each.time == UNKNOWN)), default=UNKNOWN)
        times.append(_newest_result(topic, storage) if time == UNKNOWN else time + passes_frontier)
    return min(times, default=None)


def closed_windows(topics: Collection[str], comparison: Comparison, storage: ProgramStorage) -> dict[str, int]:
    """For the windows that write to these outputs, the time that closes all whose results are there.

    With a longer grace period, or without an earlier pause, the replay leaves them open, and they would come again.
    """
    graph, times = comparison.graph, dict[str, int]()
    for topic in comparison.stored.outputs.keys() & topics:
        root, *others = set(map(graph.task_root, graph.stream_sinks(topic)))
        if others or (grace_ms := _closing_grace_ms(root, comparison)) is None:
            continue
        if (newest := _newest_result(topic, storage)) != UNKNOWN:
            times[root.label] = max(times.get(root.label, UNKNOWN), newest + 1 + grace_ms)
    return times


def _closing_grace_ms(step: Step, comparison: Comparison) -> int | None:
    """Return how long after its timestamp a step emits a result, or None if a replay does not close the step."""
    if isinstance(step.what, OverNode):
        return step.what.grace_ms if step.what.is_timed else None
    if (group := grouping_of(step)) is None:
        return None
    if isinstance(group.window, Session) and step.label in comparison.graph.plan.sql_stages:
        return None if _has_other_sessions(step, comparison) else group.grace_ms
    return group.grace_ms if isinstance(group.window, FixedWindow) else None


def inexact_results(topic: str, comparison: Comparison) -> str:
    """Why the results of the windows that were open may not fit the written ones; empty if they do."""
    for step in comparison.graph.before(comparison.graph.stream_sinks(topic)):
        if (group := grouping_of(step)) is None or group.window is None:
            continue
        if _has_other_sessions(step, comparison):
            return f"the sessions of {step.label} that were open may overlap written ones, or lack their results"
        if _has_other_windows(step, comparison):
            early = "" if group.early_ms is None else f"the early results of {step.label} stay, and "
            return (
                f"{early}the new windows of {step.label} may overlap the written ones, so that records count twice. "
                "For consistent results, write to a new topic and rebuild"
            )
        if group.early_ms is not None:
            return f"the early results of {step.label} stay, also for windows and groups that no longer exist"
    return ""


def _has_other_windows(step: Step, comparison: Comparison) -> bool:
    group, old = grouping_of(step), comparison.stored.stages.get(step.label)
    # A renamed step may continue any stored one. An empty shape is unknown.
    shapes = [stage.shape for stage in ([old] if old else comparison.stored.stages.values()) if stage.shape]
    return group is not None and bool(shapes) and not any(repr(group.window) in shape for shape in shapes)


def _has_other_sessions(step: Step, comparison: Comparison) -> bool:
    group, old = grouping_of(step), comparison.stored.stages.get(step.label)
    if group is None or not isinstance(group.window, Session):
        return False
    return old is None or repr(group.window) not in old.shape


def _follows_joins_only(name: str, comparison: Comparison) -> bool:
    """Then no record waits in any state."""
    graph, joins = comparison.graph, comparison.graph.plan.joins
    return all(step.label in joins for step in graph.before([joins[name].step]).intersection(graph.stages))


def _newest_result(topic: str, storage: ProgramStorage) -> int:
    """For an output without a frontier, such as a new one or that of an earlier release."""
    topics = storage.routed_topics() if topic == ANY_TOPIC else {topic}
    chunks = (chunk for each in topics for chunk in storage.read(whole_topic(storage, each), transactional=True))
    return max((time for chunk in chunks for _, time, _ in final_results(chunk)), default=UNKNOWN)
