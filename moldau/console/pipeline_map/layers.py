"""Assigns the nodes of a directed graph to layers, and orders each layer so that few edges cross.

These are the first steps of Sugiyama's method. Nodes are the numbers 0 to N-1; ties are decided by these numbers, so
the same graph always gives the same result.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import pairwise

Arc = tuple[int, int]

WAYPOINTS_MAX = 5000  # beyond this, short edges matter more than edges that lead to the right
SWEEPS = 8
SWEEP_BUDGET = 60_000  # segments visited in all sweeps; a dense graph gets fewer sweeps


@dataclass(frozen=True, slots=True)
class LayeredGraph:
    """`layers` holds the nodes of each layer from top to bottom. Numbers from N on are waypoints of long edges.

    `routes` has the node or waypoint in each layer that an edge passes, from left to right. The route of an edge that
    leads back therefore starts at its target. `left` and `right` are the neighbours in the adjacent layers.
    """

    layers: list[list[int]]
    routes: dict[Arc, list[int]]
    left: list[list[int]]
    right: list[list[int]]


def layered(count: int, edges: Sequence[Arc], wide: Collection[int] = ()) -> LayeredGraph:
    """Lay out a connected graph without self-loops. A `wide` node at an end goes to the first or the last layer."""
    for ranks in (_topological_ranks, _breadth_first_ranks):
        rank = ranks(count, edges)
        forward = [(a, b) if rank[a] < rank[b] else (b, a) for a, b in edges]
        layer_of = _layer_numbers(rank, forward, wide)
        if sum(layer_of[end] - layer_of[start] - 1 for start, end in forward) <= WAYPOINTS_MAX:
            break
    # Long edges from one node share their waypoints, so they are drawn as one line that branches.
    waypoints: dict[tuple[int, bool, int], int] = {}
    routes: dict[Arc, list[int]] = {}
    for edge, (start, end) in zip(edges, forward, strict=True):
        between = range(layer_of[start] + 1, layer_of[end])
        passed = [waypoints.setdefault((start, edge[0] == start, each), count + len(waypoints)) for each in between]
        routes[edge] = [start, *passed, end]
    layer_of += [layer for _, _, layer in waypoints]
    left: list[list[int]] = [[] for _ in layer_of]
    right: list[list[int]] = [[] for _ in layer_of]
    for a, b in dict.fromkeys(pair for route in routes.values() for pair in pairwise(route)):
        right[a].append(b)
        left[b].append(a)
    return LayeredGraph(_ordered(_first_order(layer_of, left, right), left, right), routes, left, right)


def _topological_ranks(count: int, edges: Sequence[Arc]) -> list[int]:
    """The rank of each node in an order in which only the edges that close a cycle lead backwards."""
    successors: list[list[int]] = [[] for _ in range(count)]
    for source, target in edges:
        successors[source].append(target)
    targets = {target for _, target in edges}
    seen: set[int] = set()
    finished: list[int] = []
    for root in sorted(range(count), key=lambda node: node in targets):
        stack = [] if root in seen else [(root, iter(successors[root]))]
        seen.add(root)
        while stack:
            following = next((each for each in stack[-1][1] if each not in seen), None)
            if following is None:
                finished.append(stack.pop()[0])
            else:
                seen.add(following)
                stack.append((following, iter(successors[following])))
    rank = [0] * count
    for number, node in enumerate(reversed(finished)):
        rank[node] = number
    return rank


def _breadth_first_ranks(count: int, edges: Sequence[Arc]) -> list[int]:
    """Ranks that ignore the direction of edges. They keep the drawing of a tangled graph small."""
    neighbours: list[set[int]] = [set() for _ in range(count)]
    for source, target in edges:
        neighbours[source].add(target)
        neighbours[target].add(source)
    rank = {0: 0}
    order = [0]
    for node in order:
        for each in sorted(neighbours[node].difference(rank)):
            rank[each] = len(order)
            order.append(each)
    return [rank[node] for node in range(count)]


def _layer_numbers(rank: Sequence[int], edges: Sequence[Arc], wide: Collection[int]) -> list[int]:
    """Each node goes as far left as possible, and then to the right if that shortens its edges."""
    before: list[list[int]] = [[] for _ in rank]
    after: list[list[int]] = [[] for _ in rank]
    for source, target in edges:
        after[source].append(target)
        before[target].append(source)
    order = sorted(range(len(rank)), key=rank.__getitem__)
    layer = [0] * len(rank)
    for node in order:
        layer[node] = max((layer[each] + 1 for each in before[node]), default=0)
    for node in reversed(order):
        if node not in wide and len(after[node]) >= max(1, len(before[node])):
            layer[node] = min(layer[each] for each in after[node]) - 1
    last = max(layer)
    return [last if node in wide and not after[node] else each for node, each in enumerate(layer)]


def _first_order(layer_of: Sequence[int], left: list[list[int]], right: list[list[int]]) -> list[list[int]]:
    """The layers in depth-first order, which draws a tree without crossings."""
    layers: list[list[int]] = [[] for _ in range(max(layer_of) + 1)]
    seen: set[int] = set()
    stack = [layer_of.index(0)]
    while stack:
        node = stack.pop()
        if node not in seen:
            seen.add(node)
            layers[layer_of[node]].append(node)
            stack += reversed([*right[node], *left[node]])
    return layers


def _ordered(layers: list[list[int]], left: list[list[int]], right: list[list[int]]) -> list[list[int]]:
    """Sort each layer by the mean position of its neighbours, back and forth, and keep the best result."""
    best, fewest = [list(layer) for layer in layers], crossings(layers, right)
    position = {node: number for layer in layers for number, node in enumerate(layer)}
    for sweep in range(min(SWEEPS, SWEEP_BUDGET // max(1, sum(map(len, right))))):
        if not fewest:
            break
        neighbours, turn = (right, layers[-2::-1]) if sweep % 2 else (left, layers[1:])
        for layer in turn:
            mean = {
                node: sum(position[each] for each in neighbours[node]) / len(neighbours[node])
                for node in layer
                if neighbours[node]
            }
            moved = iter(sorted(mean, key=mean.__getitem__))
            layer[:] = [next(moved) if node in mean else node for node in layer]
            position.update((node, number) for number, node in enumerate(layer))
        if (found := crossings(layers, right)) < fewest:
            best, fewest = [list(layer) for layer in layers], found
    return best


def crossings(layers: Sequence[Sequence[int]], right: Sequence[Sequence[int]]) -> int:
    """The number of pairs of edge segments that cross."""
    total = 0
    for layer, following in pairwise(layers):
        position = {node: number for number, node in enumerate(following)}
        ends: list[int] = []
        for node in layer:
            for end in sorted(position[each] for each in right[node]):
                total += len(ends) - bisect_right(ends, end)
                insort(ends, end)
    return total
