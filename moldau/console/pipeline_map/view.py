"""Turns the pipeline graph into what the map's template shows: cards, the wires between them, and errors."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from moldau.client.grouping import grouped
from moldau.client.pipeline.model import (
    DOWN_STATES,
    SHARE_GROUP,
    Health,
    NodeKind,
    NodeState,
    PipelineError,
    PipelineGraph,
    PipelineNode,
)
from moldau.console.pipeline_map.labels import KIND_TITLES, compact, node_label
from moldau.console.pipeline_map.layout import Drawing, Line, layout
from moldau.console.pipeline_map.selection import MapFilter, select
from moldau.eventstore.subscriptions.parking import group_id

Url = Callable[..., str]

ANIMATED_MAX = 40  # with more active wires than this, animation is turned off to spare the browser


@dataclass(frozen=True)
class NodeCard:
    """A pipeline node as the map shows it, with its texts, colour and links.

    `lagging` means that the node's group is behind and not catching up. If `has_worker` is False, connectors have no
    page to link to. `event_topics` are the topics whose subscriptions the user may see.
    """

    node: PipelineNode
    url: Url
    lagging: bool = False
    has_worker: bool = True
    event_topics: Collection[str] = ()
    parked: int = 0

    @cached_property
    def subscription(self) -> tuple[str, str] | None:
        """The (event topic, name) if the node is the group of a subscription or process manager, or else None."""
        topic, _, name = self.node.name.partition(group_id("", ""))
        return (topic, name) if self.node.kind is NodeKind.GROUP and name and topic in self.event_topics else None

    @cached_property
    def label(self) -> tuple[str, int]:
        return node_label(self.subscription[1] if self.subscription else self.node.name)

    @property
    def kind_title(self) -> str:
        if self.node.kind is NodeKind.GROUP and self.node.detail.startswith(SHARE_GROUP):
            return "Share group"
        return "Subscription" if self.subscription else KIND_TITLES[self.node.kind]

    @property
    def tone(self) -> str:
        """The card's colour class: `bad`, `warn`, `idle` or `good`."""
        if self.node.shown_state in (*DOWN_STATES, Health.BLOCKED):
            return "bad"
        node = self.node
        if node.problem or node.error_count or node.dead_letters or node.is_waiting or self.lagging or self.parked:
            return "warn"
        is_measured = self.node.health is None or self.node.health.state is Health.OK
        return "good" if self.node.state is NodeState.RUNNING and is_measured else "idle"

    @property
    def status(self) -> str:
        """The node's most important status in a word or two, or an empty string if all is well."""
        count = self.node.error_count
        state = self.node.state
        if self.node.shown_state == Health.BLOCKED:
            return Health.BLOCKED
        if self.node.is_waiting and state not in DOWN_STATES:
            return "waiting"
        if count and state not in DOWN_STATES:
            return f"{compact(count)} error{'' if count == 1 else 's'}"
        if self.parked:
            return f"{compact(self.parked)} parked"
        if self.node.shown_state == Health.DEGRADED:
            return Health.DEGRADED
        if self.node.dead_letters and state not in DOWN_STATES:
            return "dead letters"
        if state is NodeState.RUNNING:
            return "lagging" if self.lagging else ""
        return {NodeState.EMPTY: "no members", NodeState.MISSING: "not created"}.get(state, state.value)

    @cached_property
    def address(self) -> str:
        """The URL of the node's own page."""
        name = self.node.name
        if self.subscription:
            return self.url("topics", self.subscription[0], "subscriptions")
        match self.node.kind:
            case NodeKind.TOPIC if self.node.state is NodeState.MISSING:
                return self.url("topics", q=name)
            case NodeKind.TOPIC:
                return self.url("topics", name)
            case NodeKind.SINK if not self.has_worker:
                return self.url("groups", "show", group=self.node.group)
            case NodeKind.SOURCE | NodeKind.SINK:
                return self.url("connectors", "show", connector=name)
            case NodeKind.PROGRAM:
                return self.url("programs", "show", program=name)
            case NodeKind.PROJECTION:
                return self.url("projections", "show", projection=name)
            case NodeKind.MIRROR:
                return self.url("mirrors")
            case NodeKind.SERVICE if not self.node.group:
                return self.url("map", focus=self.node.id)
            case NodeKind.GROUP | NodeKind.SERVICE:
                return self.url("groups", "show", group=self.node.group or name)

    @property
    def status_address(self) -> str:
        """The link target of a node's status label.

        The link leads to the failed (parked) events, to the record that caused an error, or to the node's page. Only
        the node's first error is considered. That is the fatal error if there is one, and otherwise the newest.
        """
        if self.parked and self.subscription:
            return self.url("topics", self.subscription[0], "parked", subscription=self.subscription[1])
        error = next(iter(self.node.errors), None)
        explains = error is not None and (error.fatal or self.node.state not in DOWN_STATES)
        return self.cause_address(error if explains else None)

    def cause_address(self, error: PipelineError | None) -> str:
        """Return the URL of the record that caused an error. If there is no such record, return the node's page."""
        if error is not None and error.record is not None:
            record = error.record
            return self.url(
                "topics", record.topic, "record", partition=str(record.partition), offset=str(record.offset)
            )
        if self.node.kind is NodeKind.TOPIC and self.node.state in DOWN_STATES:
            return self.url("topics", self.node.name, "partitions")
        return self.address


class MapWire(NamedTuple):
    """A line between cards on the map. `sources` and `targets` list the cards' numbers in the drawing."""

    line: Line
    sources: str
    targets: str
    moving: bool
    dead_letter: bool


class MapPicture(NamedTuple):
    """The drawing of one connected pipeline, with its cards and wires."""

    drawing: Drawing
    cards: list[NodeCard]
    wires: list[MapWire]


class PipelineMap:
    """The filtered pipeline graph, prepared for the map's template. `internal` has the ids of internal topics."""

    def __init__(
        self,
        graph: PipelineGraph,
        wanted: MapFilter,
        card_of: Callable[[PipelineNode], NodeCard],
        *,
        internal: Collection[str],
        nodes_max: int,
    ) -> None:
        self._cards = {node.id: card_of(node) for node in graph.nodes}
        # All nodes with a problem, regardless of the filter. Nodes that are down or blocked come first.
        self.troubled = [card for tone in ("bad", "warn") for card in self._cards.values() if card.tone == tone]
        troubled = {card.node.id for card in self.troubled}
        self._selection = select(graph, wanted, troubled=troubled, internal=internal, nodes_max=nodes_max)
        self.focused = self._cards.get(wanted.focus)
        self.cards = [self._cards[node.id] for node in self._selection.nodes]
        self.loose_topics = [self._cards[node.id] for node in self._selection.loose_topics]
        self.omitted = self._selection.omitted
        self.inputs = grouped((edge.target, self._cards[edge.source]) for edge in self._selection.edges)
        self.outputs = grouped((edge.source, self._cards[edge.target]) for edge in self._selection.edges)

    @cached_property
    def pictures(self) -> list[MapPicture]:
        """The laid-out drawing of each connected pipeline."""
        edges = {(edge.source, edge.target): edge for edge in self._selection.edges}
        pictures = []
        for drawing in layout({card.node.id: card.label[1] for card in self.cards}, edges):
            numbers = {key: str(number) for number, key in enumerate(drawing.boxes)}
            wires = [
                MapWire(
                    line,
                    " ".join(dict.fromkeys(numbers[source] for source, _ in line.edges)),
                    " ".join(dict.fromkeys(numbers[target] for _, target in line.edges)),
                    moving=any(edges[key].rate for key in line.edges),
                    dead_letter=all(edges[key].dead_letter for key in line.edges),
                )
                for line in drawing.lines
            ]
            pictures.append(MapPicture(drawing, [self._cards[key] for key in drawing.boxes], wires))
        return pictures

    @property
    def is_animated(self) -> bool:
        return sum(wire.moving for picture in self.pictures for wire in picture.wires) <= ANIMATED_MAX

    @cached_property
    def errors(self) -> Sequence[tuple[NodeCard, PipelineError]]:
        """The recent errors of the nodes that are shown: fatal ones first, then the newest first."""
        errors = [(card, error) for card in (*self.cards, *self.loose_topics) for error in card.node.errors]
        return sorted(errors, key=lambda pair: (not pair[1].fatal, -(pair[1].time_ms or 0)))
