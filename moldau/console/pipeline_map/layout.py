"""Computes the coordinates of a left-to-right drawing of a directed graph, in CSS pixels.

The result depends only on the nodes, their widths and the edges, so nothing moves when rates or states change. Each
connected component is a separate drawing. If many nodes have the same neighbours, as the consumer groups of one topic
do, they form a bundle. A bundle is drawn as a framed grid, with one line to each neighbour.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from statistics import median
from typing import NamedTuple

from moldau.client.grouping import grouped
from moldau.console.pipeline_map.layers import LayeredGraph, breadth_first, layered, neighbours_of

EdgeKey = tuple[str, str]
Point = tuple[int, int]

NODE_HEIGHT = 72
ROW_GAP = 22
LINE_GAP = 12  # the vertical gap between two edges that pass through a layer
COLUMN_GAP = 44
COLUMN_GAP_MAX = 150
MARGIN = 18
ARROW = 10
RETURN_OFFSET = 20  # a backward edge is drawn this much lower, so that it does not cover a forward edge
BUNDLE_MIN = 7
BUNDLE_WIDTH = 760
BUNDLE_PADDING = 14
# A waypoint is where a long edge crosses a layer. It outweighs a node, which keeps long edges straight.
WAYPOINT_WEIGHT = 3.0
PASSES = 4


class Box(NamedTuple):
    x: int
    y: int
    width: int
    height: int


@dataclass(frozen=True, slots=True)
class Line:
    """One or more `edges`, drawn through `points` from source to target.

    Each pair of points is a horizontal stretch through a layer; a curve leads from one pair to the next.
    """

    edges: tuple[EdgeKey, ...]
    points: tuple[Point, ...]

    @property
    def path(self) -> str:
        """The line's SVG path data.

        Each curve ends horizontally, and stops short of its end point to leave room for the arrowhead.
        """
        early = -ARROW if self.points[0] < self.points[-1] else ARROW
        steps = ["M{} {}".format(*self.points[0])]
        for (x0, y0), (x1, y1) in zip(self.points[1::2], self.points[2::2], strict=False):
            middle = (x0 + x1 + early) // 2
            steps.append(f"H{x0}C{middle} {y0} {middle} {y1} {x1 + early} {y1}")
        return "".join(steps) + f"H{self.points[-1][0] + early}"

    @property
    def arrow(self) -> str:
        """The SVG path data of the line's arrowhead."""
        before, _ = self.points[-3]
        x, y = self.points[-1]
        return f"M{x} {y}l{-ARROW if before < x else ARROW} -{ARROW // 2}v{ARROW}z"


@dataclass(frozen=True, slots=True)
class Drawing:
    """One connected component. `boxes` is in reading order: by layer, then from top to bottom."""

    width: int
    height: int
    boxes: Mapping[str, Box]
    frames: tuple[Box, ...]
    lines: tuple[Line, ...]


class _Extent(NamedTuple):
    """The space that a block takes above and below its port, the point where its lines attach."""

    above: int = 0
    below: int = 0


class _Block(NamedTuple):
    """A unit of the layout: one node, or a bundle of nodes that is drawn as a grid."""

    members: tuple[str, ...]
    columns: int
    member_width: int

    @property
    def padding(self) -> int:
        return BUNDLE_PADDING if len(self.members) > 1 else 0

    @property
    def width(self) -> int:
        return self.columns * (self.member_width + self.padding) + self.padding

    @property
    def height(self) -> int:
        return math.ceil(len(self.members) / self.columns) * (NODE_HEIGHT + self.padding) + self.padding

    @property
    def extent(self) -> _Extent:
        """The block's height above and below the point where lines attach.

        Lines attach to a bundle's first row, so that a tall bundle does not push its neighbours out of view.
        """
        above = self.padding + NODE_HEIGHT // 2
        return _Extent(above, self.height - above)

    def boxes(self, x: int, y: int) -> Iterator[tuple[str, Box]]:
        """Arrange this block's diagram nodes in a grid at (x, y), and yield each node with its box."""
        for number, member in enumerate(self.members):
            row, column = divmod(number, self.columns)
            left = x + self.padding + column * (self.member_width + self.padding)
            top = y + self.padding + row * (NODE_HEIGHT + self.padding)
            yield member, Box(left, top, self.member_width, NODE_HEIGHT)


def layout(widths: Mapping[str, int], edges: Iterable[EdgeKey]) -> tuple[Drawing, ...]:
    """Return a drawing of each connected component of a graph, the widest first.

    `widths` must have every node, and the graph must have no self-loops.
    """
    return _layout(tuple(sorted(widths.items())), tuple(sorted(set(edges))))


@lru_cache(maxsize=16)  # every refresh of a page asks for the same layout
def _layout(nodes: tuple[tuple[str, int], ...], edges: tuple[EdgeKey, ...]) -> tuple[Drawing, ...]:
    """Lay out each connected component of the pipeline graph, and return the drawings, widest first."""
    widths = dict(nodes)
    parts = components(widths, edges)
    part_of = {node: number for number, part in enumerate(parts) for node in part}
    edges_of = grouped((part_of[edge[0]], edge) for edge in edges)
    drawings = [_drawing(_blocks(part, edges_of[n], widths), edges_of[n]) for n, part in enumerate(parts)]
    return tuple(sorted(drawings, key=lambda drawing: -drawing.width))


def components(nodes: Iterable[str], edges: Iterable[EdgeKey]) -> list[list[str]]:
    """Return the connected components in the order of `nodes`. Each lists its nodes breadth first."""
    neighbours = neighbours_of(edges)
    seen: set[str] = set()
    parts = []
    for first in nodes:
        if first not in seen:
            parts.append(breadth_first([first], neighbours))
            seen.update(parts[-1])
    return parts


def _blocks(nodes: Sequence[str], edges: Sequence[EdgeKey], widths: Mapping[str, int]) -> list[_Block]:
    """Group nodes into layout blocks.

    If many nodes have the same neighbours, they share one block. Every other node gets its own block.
    """
    before = grouped((target, source) for source, target in edges)
    after = grouped(edges)
    alike = grouped(((tuple(before[node]), tuple(after[node])), node) for node in sorted(nodes))
    blocks = []
    for members in alike.values():
        if len(members) < BUNDLE_MIN:
            blocks += [_Block((member,), 1, widths[member]) for member in members]
        else:
            width = max(widths[member] for member in members)
            columns = min(BUNDLE_WIDTH // (width + BUNDLE_PADDING), math.ceil(len(members) / 4))
            blocks.append(_Block(tuple(members), max(1, columns), width))
    return sorted(blocks)


def _drawing(blocks: list[_Block], edges: Sequence[EdgeKey]) -> Drawing:
    """Compute the positions of the blocks and lines of one connected component."""
    number_of = {member: number for number, block in enumerate(blocks) for member in block.members}
    arcs = grouped(((number_of[source], number_of[target]), (source, target)) for source, target in edges)
    graph = layered(len(blocks), list(arcs), {number for number, block in enumerate(blocks) if block.padding})
    for layer in graph.layers:  # give all unbundled nodes of a layer the same width
        singles = [node for node in layer if node < len(blocks) and not blocks[node].padding]
        width = max((blocks[node].width for node in singles), default=0)
        for node in singles:
            blocks[node] = blocks[node]._replace(member_width=width)
    extents = [block.extent for block in blocks] + [_Extent()] * (len(graph.left) - len(blocks))
    ports = _ports(graph, extents)
    spans = _spans(graph, blocks, ports)
    outlines: dict[int, Box] = {}
    for node in (node for layer in graph.layers for node in layer if node < len(blocks)):
        left, right = spans[node]
        x = left if graph.left[node] else right - blocks[node].width
        outlines[node] = Box(x, ports[node] - extents[node].above, blocks[node].width, blocks[node].height)
    lines = [
        Line(tuple(arcs[arc]), _points(route, arc[0] != route[0], outlines, spans, ports))
        for arc, route in graph.routes.items()
    ]
    return Drawing(
        width=max(right for _, right in spans.values()) + MARGIN,
        height=max(y + extent.below for y, extent in zip(ports, extents, strict=True)) + MARGIN,
        boxes={name: box for node, outline in outlines.items() for name, box in blocks[node].boxes(*outline[:2])},
        frames=tuple(outline for node, outline in outlines.items() if blocks[node].padding),
        lines=tuple(lines),
    )


def _spans(graph: LayeredGraph, blocks: Sequence[_Block], ports: Sequence[int]) -> dict[int, Point]:
    """Return the left and right x of each node's layer. Layers with steep edges between them get a wider gap."""
    spans: dict[int, Point] = {}
    x = MARGIN
    for layer in graph.layers:
        width = max((blocks[node].width for node in layer if node < len(blocks)), default=0)
        spans.update(dict.fromkeys(layer, (x, x + width)))
        rise = max((abs(ports[node] - ports[child]) for node in layer for child in graph.right[node]), default=0)
        x += width + min(COLUMN_GAP_MAX, COLUMN_GAP + rise // 6)
    return spans


def _points(
    route: Sequence[int], returns: bool, outlines: Mapping[int, Box], spans: Mapping[int, Point], ports: Sequence[int]
) -> tuple[Point, ...]:
    """Return the points of an edge's line along `route`. `returns` marks an edge that leads from right to left."""
    points = []
    for node in route:
        left, right = spans[node]
        y = ports[node] + (RETURN_OFFSET if returns and node in outlines else 0)
        if node == route[0]:
            left = outlines[node].x + outlines[node].width
        elif node == route[-1]:
            right = outlines[node].x
        points += [(left, y), (right, y)]
    return tuple(reversed(points) if returns else points)


def _ports(graph: LayeredGraph, extents: Sequence[_Extent]) -> list[int]:
    """Return the y coordinate at which lines attach to each node.

    Each node is placed as close as possible to the height of its neighbours. The order within its layer is kept.
    """
    y = [0.0] * len(extents)
    both = [left + right for left, right in zip(graph.left, graph.right, strict=True)]
    for layer in graph.layers:
        _place(layer, [0.0] * len(layer), extents, y)
    sweeps = [(graph.left, graph.layers), (graph.right, graph.layers[::-1])] * PASSES
    # The layer with the most nodes has the least room to move. Keep it fixed in the last sweeps, and align the other
    # layers with it.
    fullest = max(range(len(graph.layers)), key=lambda number: len(graph.layers[number]))
    sweeps += [(graph.left, graph.layers[fullest + 1 :]), (graph.right, graph.layers[:fullest][::-1])]
    for neighbours, layers in sweeps:
        for layer in layers:
            _place(layer, [_median(neighbours[node] or both[node], y) for node in layer], extents, y)
    top = min(port - extent.above for port, extent in zip(y, extents, strict=True))
    return [round(port - top) + MARGIN for port in y]


def _median(nodes: Sequence[int], y: Sequence[float]) -> float:
    return median(y[node] for node in nodes) if nodes else 0.0


def _place(layer: Sequence[int], wanted: Sequence[float], extents: Sequence[_Extent], y: list[float]) -> None:
    """Store in `y` the vertical position of each node in a layer, as close to `wanted` as possible.

    The nodes keep their order and do not overlap. The algorithm is isotonic regression.
    """
    offsets = [0.0]
    for upper, lower in pairwise(layer):
        taken = extents[upper].below + extents[lower].above
        offsets.append(offsets[-1] + (taken + ROW_GAP if taken else LINE_GAP))
    runs: list[tuple[float, float, int]] = []  # (weighted sum, weight, count) of each run of touching nodes
    for node, target, offset in zip(layer, wanted, offsets, strict=True):
        weight = 1.0 if extents[node].above else WAYPOINT_WEIGHT
        total = (target - offset) * weight
        count = 1
        while runs and runs[-1][0] / runs[-1][1] > total / weight:
            last = runs.pop()
            total, weight, count = total + last[0], weight + last[1], count + last[2]
        runs.append((total, weight, count))
    starts = (total / weight for total, weight, count in runs for _ in range(count))
    for node, start, offset in zip(layer, starts, offsets, strict=True):
        y[node] = start + offset
