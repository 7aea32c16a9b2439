"""Determines which steps a rebuild runs, and which state and outputs it replaces.

A rebuild computes the affected steps and all steps after them. It starts from the nearest unchanged stored table,
called a seed, or else from the input topics.

Some steps cannot be seeds, because they do not store their earlier results: windows, processors, stream-stream joins,
and computed tables used for lookups. If a later step is rebuilt, such a step must run again to produce its input.
"""

from __future__ import annotations

from collections.abc import Collection

from moldau.streams.dsl.plan import JoinPlan, OperatorPlan
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.dsl.topology import ANY_TOPIC, JoinNode, Step, lookup_of
from moldau.streams.editing.program_graph import ProgramGraph, stores_topic_rows, topic_read_by, topics_of


class RebuildScope:
    """The steps and topics involved in a rebuild.

    The argument `changed` has the stages to rebuild, and `outputs` has the topics to rebuild.

    A stage is a step with stored state. A stored table can replay its rows, so the steps before it need not run. Any
    other stage that feeds a rebuilt step must run again. Its state is then replaced too, because the new run may hold
    back different results than the old run did.

    Attributes:
        is_settled: Whether all records in the repartition topics were read.
        has_versions: If false, a lookup starts from the current rows of a topic's stored table.
        compares_values: Whether an output record must also have the same value to match a replayed stream result.
        replaced: The stages that get new topics.
        seeds: The stored tables whose rows are replayed.
        running: All steps that run in the replay.
        table_outputs: The table topics, to which changed rows and tombstones are written.
        stream_outputs: The stream topics, which get the results that the old version had not yet written.
        revised: Those of `stream_outputs` whose written windows are revised too.
    """

    def __init__(
        self,
        graph: ProgramGraph,
        changed: Collection[Step],
        outputs: Collection[str],
        *,
        is_settled: bool,
        has_versions: bool = True,
        revised: Collection[str] = (),
    ) -> None:
        """Find all steps that must run again to rebuild the `changed` steps and the topics in `outputs`."""
        self.graph = graph
        self.is_settled = is_settled
        self.has_versions = has_versions
        self.compares_values = False
        self.revised = sorted(revised)
        self.replaced = set(changed)
        self.table_outputs = set(filter(graph.table_sinks, outputs))
        self._changed_sinks = [sink for topic in outputs for sink in graph.stream_sinks(topic)]
        self._versioned: set[Step] = set()
        while self._extend():
            pass

    @property
    def topics(self) -> list[str]:
        """The internal topics that are replaced."""
        return sorted({topic for step in self.replaced for topic in topics_of(self.graph.stages[step])} | self.sent)

    @property
    def outputs(self) -> set[str]:
        """The declared output topics that the rebuild reads and writes."""
        return (self.table_outputs | self.stream_outputs) - {ANY_TOPIC}

    @property
    def sent(self) -> set[str]:
        """The changelogs in `plan.sent` that the rebuild must replace.

        Such a changelog stores the results that were sent to one step, so that they can be retracted later. It is
        replaced only if the rebuild runs that receiving step.
        """
        return {topic for topic, sent in self.graph.plan.sent.items() if sent.path[-1] in self.running}

    @property
    def reads_topics(self) -> bool:
        """Whether the rebuild needs input topics, and not only stored tables."""
        return any(map(topic_read_by, self.running))

    def needing_history(self) -> set[Step]:
        """Return the steps whose complete history affects the rebuilt state or the corrected outputs."""
        ends = [source for step in self.replaced for source in self.graph.remembered_inputs(step)]
        ends += [sink for topic in self.revised for sink in self.graph.sinks[topic]]
        return self.graph.before([*ends, *self._table_sinks()], self._is_seed) - self.seeds

    def outputs_read_again(self) -> list[str]:
        """Return the rebuilt output topics that the program also reads. Their readers would keep outdated results.

        A topic is left out if it is both written and read as a table, because its readers then get the corrected rows.
        """
        graph = self.graph
        streams = (topic for topic, roots in graph.plan.sources.items() if not all(root.is_table for root in roots))
        return sorted(self.stream_outputs.intersection(graph.input_topics) | self.table_outputs.intersection(streams))

    def _table_sinks(self) -> list[Step]:
        return [sink for topic in self.table_outputs for sink in self.graph.table_sinks(topic)]

    def _extend(self) -> bool:
        """Add the steps and outputs that the current scope makes necessary. Return whether the scope grew."""
        graph = self.graph
        known = (len(self.replaced), len(self._versioned))
        later = graph.after([*self.replaced, *self._changed_sinks])
        self.replaced |= later.intersection(graph.stages)
        self.table_outputs |= {topic for topic in graph.sinks if later.intersection(graph.table_sinks(topic))}
        streams = {topic: later.intersection(graph.stream_sinks(topic)) for topic in graph.sinks}
        self.stream_outputs = {topic for topic, sinks in streams.items() if sinks} - self.table_outputs
        stream_sinks = [sink for topic in self.stream_outputs for sink in streams[topic]]
        needed = graph.before([*self.replaced, *self._table_sinks(), *stream_sinks], self._is_seed)
        self.seeds = set(filter(self._is_seed, needed))
        self.running = needed - self.seeds
        # A lookup needs earlier versions of rows. The tables before it store only current rows, so the rebuild cannot
        # start from them.
        versioned = graph.before(filter(lookup_of, needed))
        self._versioned |= {step for step in versioned if self.has_versions or not stores_topic_rows(step)}
        topics = set(self.topics)
        for step, stage in graph.stages.items():
            owes_nothing = self.is_settled and isinstance(step.what, JoinNode)
            if (step in self.running and not owes_nothing) or topics.intersection(topics_of(stage)):
                self.replaced.add(step)
        return known != (len(self.replaced), len(self._versioned))

    def _is_seed(self, step: Step) -> bool:
        """Return whether the rebuild can start from this step's stored rows, without running the steps before it."""
        stage = self.graph.stages.get(step)
        if stage is None or isinstance(stage, JoinPlan) or step in self.replaced or step in self._versioned:
            return False
        if stored_metadata(step):  # the step's headers or timestamps are needed, but `rows()` omits them
            return False
        return step.is_table and (not isinstance(stage, OperatorPlan) or stage.what.lists_all_rows)
